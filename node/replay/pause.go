package replay

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"penstock/cluster"
	"penstock/fsm"
	"penstock/fsm/command"
)

// errNoChannel and errNoEmitter: there is none by that name.
var (
	errNoChannel = errors.New("there is no channel")
	errNoEmitter = errors.New("no such emitter")
)

// noEmitter names the emitters that the channel has to whoever asked for another.
func noEmitter(c fsm.ChannelInfo, name string) error {
	var names []string
	for _, e := range c.Spec.Emitters {
		names = append(names, e.Name)
	}
	if len(names) == 0 {
		names = []string{"none"}
	}
	return fmt.Errorf("%w %.128q: channel %s has %s", errNoEmitter, name, c.Name, strings.Join(names, ", "))
}

// emitterNamed finds an emitter of a channel; the error says what is missing.
func (s *Service) emitterNamed(channel, emitter string) (fsm.EmitterInfo, error) {
	c, ok := s.deps.Machine.Channel(channel)
	if !ok {
		return fsm.EmitterInfo{}, fmt.Errorf("%w %.128q", errNoChannel, channel)
	}
	e, ok := s.deps.Machine.EmitterNamed(c.Index, emitter)
	if !ok {
		return e, noEmitter(c, emitter)
	}
	return e, nil
}

// Pause stops or resumes the attempts of an emitter, under an audit intent. When that is so already, as of a linearizable read, nothing is written.
func (s *Service) Pause(ctx context.Context, act Act, channel, emitter string, paused bool) error {
	if err := s.catchUp(ctx); err != nil {
		return err
	}
	e, err := s.emitterNamed(channel, emitter)
	if err != nil {
		s.audit.reject(ctx, act, err.Error())
		return err
	}
	if e.Paused == paused {
		return nil
	}
	id, err := s.audit.intend(ctx, act)
	if err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	res, err := s.audit.propose(ctx, command.EmitterPause{EmitterRef: e.EmitterRef, Paused: paused})
	switch {
	case err != nil:
		s.audit.conclude(ctx, id, fsm.AuditUnknown, err.Error())
		return err
	case res.Status != command.OK:
		s.audit.conclude(ctx, id, fsm.AuditFailure, res.Status.String())
		return fmt.Errorf("%w: %s", errNoEmitter, res.Status)
	}
	s.audit.conclude(ctx, id, fsm.AuditSuccess, "")
	return nil
}

// catchUp has this node know everything that was committed before the call. An act that cannot know it is not begun.
func (s *Service) catchUp(ctx context.Context) error {
	if _, err := s.deps.Cluster.ReadIndex(ctx); err != nil {
		return &cluster.ProposeError{Outcome: cluster.NotCommitted, Reason: cluster.ReasonNoLeader, Err: err}
	}
	return nil
}

func (s *Service) servePause(paused bool, actor func(*http.Request) string) http.HandlerFunc {
	action := "emitter.resume"
	if paused {
		action = "emitter.pause"
	}
	return func(w http.ResponseWriter, r *http.Request) {
		channel, emitter := r.PathValue("channel"), r.PathValue("emitter")
		act := Act{Actor: actor(r), Action: action, RequestID: requestID(r), Targets: []string{channel + "/" + emitter}}
		var b struct {
			Reason string `json:"reason"`
		}
		err := readJSON(r, &b)
		if err == nil && len(b.Reason) > maxReason {
			err = fmt.Errorf("reason: %d bytes, at most %d", len(b.Reason), maxReason)
		}
		if err != nil {
			s.refuseBody(w, r, act, err)
			return
		}
		act.Reason = b.Reason
		ctx, cancel := context.WithTimeout(r.Context(), 10*time.Second)
		defer cancel()
		switch err := s.Pause(ctx, act, channel, emitter, paused); {
		case errors.Is(err, errNoChannel):
			problem(w, http.StatusNotFound, "no-such-channel", err.Error())
		case errors.Is(err, errNoEmitter):
			problem(w, http.StatusNotFound, "not-found", err.Error())
		case err != nil:
			s.actProblem(w, err)
		default:
			writeJSON(w, map[string]any{"channel": channel, "emitter": emitter, "paused": paused})
		}
	}
}
