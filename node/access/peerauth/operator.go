package peerauth

import (
	"encoding/json"

	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/node/access"
)

// checkOperator checks a request that operators may make. It ignores the channel of the grant, because one request can act on
// several, and because a grant for one channel must not open a cluster-wide action.
func (c *Checker) checkOperator(a access.Actor, p policy, body []byte) error {
	need := access.Need{Any: p.roles, AnyChannel: p.anyChannel}
	if err := c.auth.Allow(a, need, wholeCluster); err == nil || p.channels == nil {
		return err
	}

	for _, channel := range p.channels(c, body) {
		if err := c.auth.Allow(a, need, channel); err != nil {
			return err
		}
	}
	return nil
}

// wholeCluster stands for all channels. It is also the name of a channel that this node cannot find, so the functions below
// fail closed. None of them returns an empty list.
const wholeCluster = ""

func (c *Checker) channelsOfCommand(encoded []byte) []string {
	decoded, _ := command.Decode(encoded)
	switch cmd := decoded.(type) {
	case command.JobStart:
		return append(c.state.JobChannels(cmd), c.state.ScopeChannels(cmd)...)
	case command.JobStartWith:
		return append(c.state.JobChannels(cmd.JobStart), c.state.ScopeChannels(cmd.JobStart)...)
	case command.JobControl:
		job, _ := c.state.Job(cmd.ID)
		if cmd.State == command.JobRunning {
			return append(c.state.JobChannels(job.JobStart), c.state.ScopeChannels(job.JobStart)...)
		}
		return c.state.JobChannels(job.JobStart)
	case command.GapDecision:
		return c.channelOf(delivery.EmitterRef{EmitterIndex: cmd.Source})
	case command.OffsetRelease:
		return []string{cmd.Channel}
	case command.EmitterPause:
		return c.channelOf(cmd.EmitterRef)
	case command.Purge:
		return c.channelOf(cmd.EmitterRef)
	case command.PurgeEvents:
		return c.channelOf(cmd.EmitterRef)
	case command.Outcomes:
		return c.channelOf(cmd.EmitterRef)
	case command.ReplayClaim:
		return c.channelOf(cmd.EmitterRef)
	case command.ReplayRelease:
		return c.channelOf(cmd.EmitterRef)
	case command.Discard:
		return c.channelOf(cmd.EmitterRef)
	}
	return []string{wholeCluster}
}

// channelOfRef reads a JSON request whose field "ref" names its emitter.
func (c *Checker) channelOfRef(body []byte) []string {
	var request struct{ Ref delivery.EmitterRef }
	if err := json.Unmarshal(body, &request); err != nil {
		return []string{wholeCluster}
	}
	return c.channelOf(request.Ref)
}

// namedChannel reads a JSON request whose handler keeps to the channel in its field "channel".
func (*Checker) namedChannel(body []byte) []string {
	var request struct{ Channel string }
	if err := json.Unmarshal(body, &request); err != nil {
		return []string{wholeCluster}
	}
	return []string{request.Channel}
}

// channelOf returns the channel of an emitter or a source.
func (c *Checker) channelOf(ref delivery.EmitterRef) []string {
	owned, _ := c.state.Ownership(ref)
	return []string{owned.Channel}
}
