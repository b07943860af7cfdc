package fsm

import "penstock/fsm/command"

// commands has one line for each kind of command but KindRequest, which applyCommand handles itself. The rules lie in
// the file of their subject. Package peerauth says which role may propose a command.
var commands = [command.LastKind + 1]commandDef{
	command.KindClusterInit:    {rule: apply((*state).initCluster)},
	command.KindChannelPut:     {rule: apply((*state).putUnlessReserved)},
	command.KindChannelDelete:  {rule: apply((*state).deleteChannel)},
	command.KindTick:           {rule: apply((*state).tick), routine: true, erases: true},
	command.KindAssign:         {rule: apply((*state).assign)},
	command.KindOutcomes:       {rule: apply((*state).applyOutcomes), heavy: true, routine: true},
	command.KindCarry:          {rule: apply((*state).applyCarry), routine: true, erases: true},
	command.KindAuditIntent:    {rule: apply((*state).applyIntent), routine: true},
	command.KindAuditOutcome:   {rule: apply((*state).applyAuditOutcome), routine: true},
	command.KindFeature:        {rule: applyOrStop((*state).raiseFeature)},
	command.KindEmitterPause:   {rule: apply((*state).pause)},
	command.KindReplayClaim:    {rule: apply((*state).claimLetters), routine: true},
	command.KindReplayRelease:  {rule: apply((*state).releaseLetters), routine: true},
	command.KindDiscard:        {rule: apply((*state).discard), routine: true},
	command.KindYield:          {rule: apply((*state).yield), routine: true, erases: true},
	command.KindHandover:       {rule: apply((*state).handover)},
	command.KindDedupBound:     {rule: apply((*state).boundDedup)},
	command.KindJobStart:       {rule: apply((*state).startJob)},
	command.KindJobControl:     {rule: apply((*state).controlJob)},
	command.KindJobProgress:    {rule: apply((*state).advanceJob), heavy: true, routine: true},
	command.KindSourceRequest:  {rule: applyOrStop((*state).applySourceRequest), routine: true},
	command.KindSourceForget:   {rule: apply((*state).forgetSource)},
	command.KindVerdicts:       {rule: apply((*state).applyVerdicts), heavy: true, routine: true},
	command.KindRemovedNodes:   {rule: apply((*state).setRemovedNodes)},
	command.KindSourceGap:      {rule: apply((*state).openGap)},
	command.KindGapDecision:    {rule: apply((*state).decideGap)},
	command.KindPurge:          {rule: apply((*state).purge)},
	command.KindJobMove:        {rule: applyOrStop((*state).applyMove), routine: true},
	command.KindCalendar:       {rule: apply((*state).changeCalendar)},
	command.KindCancel:         {rule: apply((*state).cancel), heavy: true, routine: true},
	command.KindRestoreBegin:   {rule: apply((*state).beginRestore)},
	command.KindRestoreRequest: {rule: applyOrStop((*state).applyRestoreRequest), routine: true},
	command.KindJobSteps:       {rule: apply((*state).finishSteps), heavy: true, routine: true, needs: feature{level: secondLevel, name: "job steps in any order"}},
	command.KindJobStartWith:   {rule: apply((*state).startJobWith), needs: feature{level: secondLevel, name: "replay jobs for parked events, for poison without force, or for one order key"}},
	command.KindWithdraw:       {rule: apply((*state).withdraw), heavy: true, routine: true, needs: feature{level: secondLevel, name: "lasting cancellations"}},
	command.KindPurgeEvents:    {rule: apply((*state).purgeEvents), needs: feature{level: secondLevel, name: "purges by key or id"}},
	command.KindPreserve:       {rule: apply((*state).preserve), routine: true, erases: true, needs: feature{level: secondLevel, name: "preserved history"}},
	command.KindCheckedPut:     {rule: apply((*state).putChecked), needs: feature{level: secondLevel, name: "checked starts"}},
	command.KindOffsetGuard:    {rule: apply((*state).guardOffsets), needs: feature{level: secondLevel, name: "guarded offsets"}},
	command.KindOffsetRelease:  {rule: apply((*state).releaseOffsets), needs: feature{level: secondLevel, name: "releases of offsets"}},
	command.KindTimeline:       {rule: apply((*state).applyTimeline), routine: true, erases: true, needs: feature{level: secondLevel, name: "timelines"}},
	command.KindHold:           {rule: apply((*state).hold), needs: feature{level: secondLevel, name: "holds of the cluster"}},
}

// commandDef says how the state machine treats one kind of command.
type commandDef struct {
	rule
	needs feature // zero for the commands of firstLevel; never changes after a release
	heavy bool    // the command's size counts towards the next checkpoint

	// routine is set for commands that are part of normal traffic. Any other command counts as a change of the setup, and
	// its rule must pass the affected channels to news.setupOf.
	routine bool

	// erases is set for the commands that are used to erase old payloads, and for those that come without any traffic. Any other
	// command counts as a change (changes.go), which leads to a later erasure.
	erases bool
}

// rule applies a decoded command. Build it with apply or applyOrStop.
type rule struct {
	kind      command.Kind // the kind that run takes
	run       func(s *state, out []byte, c command.Command) ([]byte, error)
	malformed func(out []byte, reason error) []byte // appends the result for a body that cannot be decoded
}

// apply makes a rule that always has a result for the proposer.
func apply[C command.Command, R command.Result[R]](f func(*state, C) R) rule {
	return applyOrStop(func(s *state, c C) (R, error) { return f(s, c), nil })
}

// applyOrStop makes a rule that fails if the command contains data from a later version. Its error stops the node, so Check
// must keep such a command out of the log.
func applyOrStop[C command.Command, R command.Result[R]](f func(*state, C) (R, error)) rule {
	var zero C
	return rule{
		kind: zero.Kind(),
		run: func(s *state, out []byte, c command.Command) ([]byte, error) {
			res, err := f(s, c.(C))
			if err != nil {
				return nil, err
			}
			return res.Append(out), nil
		},
		malformed: func(out []byte, reason error) []byte { return command.MalformedResult[R](reason).Append(out) },
	}
}

// applyCommand applies one command and appends its result. Only unknown kinds and versions are errors. Any
// other problem becomes a result for the proposer, identical on every node.
func (s *state) applyCommand(out, b []byte) ([]byte, error) {
	kind, body, err := command.Split(b)
	if err != nil {
		return nil, err
	}

	if !commands[kind].erases {
		s.noteChange()
	}

	// Requests are the hot path, so they are applied without building a command object.
	if kind == command.KindRequest {
		res, err := s.applyRequest(body, nil)
		if err != nil {
			return nil, err
		}
		return res.Append(out), nil
	}

	def := &commands[kind]
	c, err := command.Decode(b)
	if err != nil {
		return def.malformed(out, err), nil
	}

	if def.heavy {
		s.weight += int64(len(b))
	}
	if !def.routine {
		s.entry.news.setup = true
	}
	return def.run(s, out, c)
}
