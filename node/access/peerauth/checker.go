// Package peerauth authorizes a request on the node that carries it out: a command on the leader, a replay on
// the emitter's owner. It derives the required role from the request itself, so a mistake or an outdated token
// file on the forwarding node cannot widen a caller's rights. policy.go lists the rules.
//
// It is no defense against a compromised member, which takes part in Raft and can name any caller in a grant.
package peerauth

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	lru "github.com/hashicorp/golang-lru/v2"

	"penstock/cluster"
	"penstock/cluster/peer"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/node/access"
)

const maxCachedNames = 4096

// State is the part of fsm.Machine that tells which channels a request is for.
type State interface {
	Ownership(delivery.EmitterRef) (fsm.Ownership, bool)
	Job(id [16]byte) (fsm.Job, bool)
	JobChannels(command.JobStart) []string
	ScopeChannels(command.JobStart) []string
	ChannelByIndex(index uint64) (fsm.ChannelInfo, bool)
}

// Checker authorizes requests. It is safe for concurrent use.
type Checker struct {
	nodeID string
	auth   *access.Authorizer
	state  State

	// names caches channel names by index, so that ingest need not take the state machine's lock. The name for an index
	// never changes.
	names *lru.Cache[uint64, string]
}

// New returns the Checker of one node.
func New(nodeID string, auth *access.Authorizer, state State) *Checker {
	names, _ := lru.New[uint64, string](maxCachedNames) // fails only for a size below 1
	return &Checker{nodeID: nodeID, auth: auth, state: state, names: names}
}

// Admit implements cluster.Config.Admit. The error wraps access.ErrForbidden, access.ErrUnknown or peer.ErrNotMember.
func (c *Checker) Admit(q peer.Request) error {
	if !cluster.IsProposal(q.Method) {
		return c.checkMethod(q)
	}

	kind, body, err := command.Split(q.Body)
	if err != nil {
		return nil // fsm.Check rejects it next, with an error that lets the client retry after an upgrade
	}
	if kind == command.KindRequest && len(q.Grant) == 0 && q.Member {
		return c.checkOwnRequest(q.From, body)
	}
	if kind == command.KindHold {
		if err := checkResume(q.Body); err != nil {
			return err
		}
	}

	actor, channel, err := c.check(q, kind.String(), commands[kind])
	if err != nil || !c.auth.Enabled() {
		return err
	}

	switch kind {
	case command.KindRequest:
		return c.checkRequest(q.From, actor, channel, body)
	case command.KindRestoreBegin, command.KindRestoreRequest:
		return c.checkRestore(actor, channel, q.Body)
	}
	return nil
}

// checkResume rejects a command that would begin a hold, which only a restore or a recovery may write, offline.
func checkResume(encoded []byte) error {
	decoded, _ := command.Decode(encoded) // The state machine rejects a malformed command.
	if hold, ok := decoded.(command.Hold); ok && hold.Held {
		return fmt.Errorf("%w: only a restore or a recovery holds a cluster", access.ErrForbidden)
	}
	return nil
}

// checkRestore checks that an admin could also have sent the restored events, which may have any source.
func (c *Checker) checkRestore(a access.Actor, channel string, encoded []byte) error {
	if err := c.auth.Allow(a, access.Need{Any: producer}, channel); err != nil {
		return err
	}
	if !c.auth.Sources(a, channel).All() {
		return fmt.Errorf("%w: a restore needs the role producer for every source of the channel", access.ErrForbidden)
	}

	decoded, _ := command.Decode(encoded) // The state machine rejects a malformed command.
	if step, ok := decoded.(command.RestoreRequest); ok {
		return c.checkRequest(c.nodeID, a, channel, step.Body)
	}
	return nil
}

// QuotaOwners implements cluster.Config.QuotaOwners. It returns whose quotas a request counts against in peer.Slots,
// which limits the number or the bytes of requests in progress. It runs before Admit, so the caller's name is not
// verified yet.
func (c *Checker) QuotaOwners(q peer.Request) (holders []string) {
	if len(q.Grant) > 0 {
		holders = append(make([]string, 0, 2), "caller "+c.auth.NameIn(q.Grant))
	}
	if !cluster.IsProposal(q.Method) {
		return holders
	}

	// Events count for their channel too, so that neither a channel with many producers nor a producer with many channels
	// takes all slots. An inbound webhook has only the channel.
	if kind, body, err := command.Split(q.Body); err == nil && kind == command.KindRequest {
		if request, err := event.DecodeRequest(body); err == nil {
			holders = append(holders, "channel "+strconv.FormatUint(request.Header().ChannelIndex, 10))
		}
	}
	return holders
}

func (c *Checker) checkMethod(q peer.Request) error {
	if slices.Contains(statusMethods, q.Method) {
		return nil
	}

	p, listed := methods[q.Method]
	if !listed && strings.HasPrefix(q.Method, cluster.MethodPrefix) {
		p.nodes = true // members read each other's log and snapshots
	}

	actor, granted, err := c.check(q, q.Method, p)
	if err != nil || !c.auth.Enabled() {
		return err
	}

	if p.named && !bytes.HasPrefix(q.Body, []byte(granted+"\n")) {
		return fmt.Errorf("%w: %s is not for the queue %.128q of its grant", access.ErrForbidden, q.Method, granted)
	}
	if p.ownEvent {
		return c.checkOwnEvent(q, actor, granted)
	}
	return nil
}

// checkOwnEvent checks that a request concerns an event that its producer could have sent.
func (c *Checker) checkOwnEvent(q peer.Request, a access.Actor, granted string) error {
	var named struct{ Channel, Source string }
	if err := json.Unmarshal(q.Body, &named); err != nil || named.Channel != granted {
		return fmt.Errorf("%w: %s is not for the channel %.128q of its grant", access.ErrForbidden, q.Method, granted)
	}
	if !c.auth.Sources(a, granted).Contains(named.Source) {
		return fmt.Errorf("%w: this producer may not use the source %.128q", access.ErrForbidden, named.Source)
	}
	return nil
}

// check applies a policy, and returns the actor and channel of the grant if there is one.
func (c *Checker) check(q peer.Request, name string, p policy) (a access.Actor, channel string, err error) {
	switch {
	case !q.Member && !(q.Leaving && p.leaving):
		return a, "", fmt.Errorf("%w: node %s may not send %s", peer.ErrNotMember, q.From, name)
	case len(q.Grant) == 0 && p.nodes:
		return a, "", nil
	case len(q.Grant) == 0:
		return a, "", fmt.Errorf("%w: %s from node %s names no caller", access.ErrForbidden, name, q.From)
	case len(p.roles) == 0:
		return a, "", fmt.Errorf("%w: no role allows %s", access.ErrForbidden, name)
	}

	if a, channel, err = c.auth.Admit(q.Grant); err != nil {
		return a, "", err
	}
	if slices.Contains(p.roles, access.Operator) {
		return a, channel, c.checkOperator(a, p, q.Body)
	}
	return a, channel, c.auth.Allow(a, access.Need{Any: p.roles}, channel)
}

// checkRequest checks that a request is for the channel of its grant, and uses only the producer's sources.
func (c *Checker) checkRequest(from string, a access.Actor, channel string, body []byte) error {
	request, err := event.DecodeRequest(body)
	if err != nil {
		return nil // fsm.Check or the state machine rejects it
	}

	// Let an unknown channel pass. Either it was deleted, and the state machine rejects the request, or the sender applied
	// its creation a moment before this node, and a rejection would hit an honest producer.
	if name, ok := c.nameOf(request.Header().ChannelIndex); ok && name != channel {
		return fmt.Errorf("%w: the batch is for channel %q, its grant for %.128q", access.ErrForbidden, name, channel)
	}

	sources := c.auth.Sources(a, channel)
	if sources.All() || from == c.nodeID { // this node's API has just checked them against the same file
		return nil
	}

	events, err := request.Events()
	if err != nil {
		return fmt.Errorf("%w: read the sources: %w", access.ErrForbidden, err)
	}
	return sources.Check(request.Header().Offset, events)
}

// checkOwnRequest checks a request that a member proposes without a caller. The channel must have a way in that needs
// no token: inbound webhooks, or the copies for a queue or an emitter with a delay.
func (c *Checker) checkOwnRequest(from string, body []byte) error {
	if request, err := event.DecodeRequest(body); err == nil {
		// If the versions differ, the state machine rejects the request as stale, or the sender is a moment ahead.
		ch, ok := c.state.ChannelByIndex(request.Header().ChannelIndex)
		if !ok || ch.Version != request.Header().SpecVersion || ch.Spec.Inbound != nil || ch.Spec.TakesCopies() {
			return nil
		}
	}
	return fmt.Errorf("%w: batch from node %s names no caller", access.ErrForbidden, from)
}

func (c *Checker) nameOf(index uint64) (string, bool) {
	if name, ok := c.names.Peek(index); ok {
		return name, true
	}

	info, ok := c.state.ChannelByIndex(index)
	if ok {
		c.names.Add(index, info.Name)
	}
	return info.Name, ok
}
