package peerauth

import (
	"penstock/cluster"
	"penstock/fsm/command"
	"penstock/node/access"
)

// policy says who may send a command or call a method. The zero value rejects everyone.
type policy struct {
	roles    []access.Role // a client needs one of these; without any, no client may
	nodes    bool          // a node may send it on its own behalf, without a grant
	leaving  bool          // a node that has just been removed may still send it
	ownEvent bool          // the request is JSON with the channel and the source of an event, which the client must be allowed to send
	named    bool          // the first line of the request names the queue for which the client needs its role

	// channels finds the channels that the request acts on. Without it, an operator needs the role for the whole cluster.
	channels func(c *Checker, body []byte) []string
	// anyChannel lets the operator of any channel send it, because it acts on none.
	anyChannel bool
}

var (
	producer = []access.Role{access.Producer}
	worker   = []access.Role{access.Worker}
	viewer   = []access.Role{access.Viewer}
	operator = []access.Role{access.Operator}
	admin    = []access.Role{access.Admin}
	staff    = []access.Role{access.Operator, access.Admin}
)

var commands = map[command.Kind]policy{
	// A node that was just removed still forwards the requests that it has accepted.
	command.KindRequest: {roles: producer, leaving: true},

	command.KindCheckedPut:    {roles: admin},
	command.KindChannelPut:    {roles: admin},
	command.KindChannelDelete: {roles: admin},
	command.KindJobStart:      {roles: operator, channels: (*Checker).channelsOfCommand},
	command.KindJobStartWith:  {roles: operator, channels: (*Checker).channelsOfCommand},
	command.KindJobControl:    {roles: operator, channels: (*Checker).channelsOfCommand},
	command.KindEmitterPause:  {roles: operator, channels: (*Checker).channelsOfCommand},
	command.KindGapDecision:   {roles: operator, channels: (*Checker).channelsOfCommand},
	command.KindOffsetRelease: {roles: operator, channels: (*Checker).channelsOfCommand},
	command.KindPurge:         {roles: staff, channels: (*Checker).channelsOfCommand},
	command.KindPurgeEvents:   {roles: staff, channels: (*Checker).channelsOfCommand},

	// A restore writes events, so checkRestore requires the role producer as well.
	command.KindRestoreBegin:   {roles: admin},
	command.KindRestoreRequest: {roles: admin},

	// A restore or a recovery writes it into the log offline.
	command.KindOffsetGuard: {},

	// A new leader writes it into its own log.
	command.KindTimeline: {},

	// An admin may end a hold, but checkResume lets nobody begin one.
	command.KindHold: {roles: admin},

	// Removing a member moves its emitters first.
	command.KindAssign:   {roles: admin, nodes: true},
	command.KindHandover: {roles: admin, nodes: true},

	// The leader corrects the calendar, and an admin confirms a long jump.
	command.KindCalendar: {roles: admin, nodes: true},

	// Replays also run on a schedule, and a full dead-letter volume may discard.
	command.KindOutcomes:      {roles: operator, nodes: true, channels: (*Checker).channelsOfCommand},
	command.KindReplayClaim:   {roles: operator, nodes: true, channels: (*Checker).channelsOfCommand},
	command.KindReplayRelease: {roles: operator, nodes: true, channels: (*Checker).channelsOfCommand},
	command.KindDiscard:       {roles: operator, nodes: true, channels: (*Checker).channelsOfCommand},

	command.KindDedupBound:  {roles: staff},
	command.KindAuditIntent: {roles: staff, nodes: true, anyChannel: true},
	// A node that was asked to remove itself records the result when it is no longer a member.
	command.KindAuditOutcome: {roles: staff, nodes: true, leaving: true, anyChannel: true},

	command.KindSourceRequest: {nodes: true},
	command.KindSourceForget:  {nodes: true},
	command.KindSourceGap:     {nodes: true},

	command.KindClusterInit: {nodes: true},
	command.KindTick:        {nodes: true},
	command.KindJobProgress: {nodes: true},
	command.KindJobSteps:    {nodes: true},
	command.KindJobMove:     {nodes: true},
	command.KindCancel:      {nodes: true}, // the owner computes the due times
	command.KindWithdraw:    {nodes: true},
	command.KindVerdicts:    {nodes: true},
	command.KindCarry:       {nodes: true},
	command.KindPreserve:    {nodes: true},
	command.KindYield:       {nodes: true},
	command.KindFeature:     {nodes: true},

	command.KindRemovedNodes: {nodes: true},
}

// methods lists the requests that a node makes for a client, by their names on the wire.
var methods = map[string]policy{
	cluster.MethodMember: {roles: admin},
	"source.status":      {roles: viewer},
	"offsets.publish":    {roles: admin},
	"dlq.replay":         {roles: operator, channels: (*Checker).channelOfRef},
	"emitter.retry":      {roles: operator, channels: (*Checker).channelOfRef},
	"emitter.test":       {roles: operator, channels: (*Checker).channelOfRef},
	"emitter.reach":      {nodes: true},
	"node.report":        {nodes: true}, // all clients share one response
	"node.hashes":        {nodes: true},
	"node.history":       {roles: viewer},
	"inbound.secrets":    {roles: admin},
	"emitter.attempts":   {roles: viewer},
	"emitter.inspect":    {roles: viewer, nodes: true}, // nodes keep examples of responses for the groups of dead letters
	"job.entry":          {nodes: true},                // logread.ClusterLog; a job has no client once it has started
	"history.offer":      {nodes: true},
	"history.extent":     {nodes: true},
	"dlq.records":        {roles: operator, channels: (*Checker).namedChannel},
	"dlq.attempts":       {roles: viewer, nodes: true},
	"dlq.hand-over":      {nodes: true},

	"delayed.list":            {roles: viewer},
	"delayed.send":            {roles: operator, channels: (*Checker).channelOfRef},
	"delayed.cancel":          {roles: operator, channels: (*Checker).channelOfRef},
	"delayed.cancel-selected": {roles: operator, channels: (*Checker).channelOfRef},
	"emitter.purge":           {roles: staff, channels: (*Checker).channelOfRef},
	"delayed.cancel-event":    {roles: producer, ownEvent: true},

	"queue.receive": {roles: worker, named: true},
	"queue.settle":  {roles: worker, named: true},
	"queue.await":   {nodes: true}, // all workers share one wait
	"queue.count":   {nodes: true}, // several roles may count, on the queue or on its channel
}

// statusMethods are open to every node that was not removed, because it uses them while it joins.
// They reveal no events and commit nothing.
var statusMethods = []string{
	"cluster.report", "cluster.lease", "cluster.clock", "cluster.read-index", "cluster.member-stands", "cluster.log-state",
}
