package pluginhost

import (
	"context"
	"maps"
	"math"
	"time"

	"penstock/internal/loop"
)

// A plugin gets its secrets at its start, so a new password or certificate needs a new process. A source's process ends with any
// error, but a sink's doesn't, and it cannot tell an expired certificate from an outage. So the supervisor of a sink restarts it
// when the secrets have changed, but never while an attempt is using it, because an at-most-once emitter would lose that attempt.

const (
	// secretsInterval is the time between two checks of a working sink's secrets. A certificate and its key are two files, so
	// this is also how long an operator may take to replace both.
	secretsInterval = 5 * time.Second

	// recheckTimeout limits how long a failed attempt waits for the secrets, whose file system may hang.
	recheckTimeout = time.Second

	// allUsers is the weight with which a restart keeps every attempt away from the process.
	allUsers = math.MaxInt64
)

// secretValues maps references to their values. As a Secrets, it gives a new process the values that were checked, even if their
// files have changed or disappeared since.
type secretValues map[string]string

func (v secretValues) Read(_ context.Context, ref string) (string, error) { return v[ref], nil }

// recorder is a Secrets that notes what it has read.
type recorder struct {
	Secrets
	values secretValues
}

func (r recorder) Read(ctx context.Context, ref string) (string, error) {
	value, err := r.Secrets.Read(ctx, ref)
	r.values[ref] = value
	return value, err
}

// Use returns the process for one attempt, like Process. It isn't restarted for new secrets until the caller has called done,
// which it must do once unless there is an error.
func (s *Supervisor) Use(ctx context.Context) (p *Process, done func(), err error) {
	if err := s.users.Acquire(ctx, 1); err != nil {
		return nil, nil, err
	}
	done = func() { s.users.Release(1) }

	if p, err = s.Process(ctx); err != nil {
		done()
		return nil, nil, err
	}
	return p, done, nil
}

// RestartIfSecretsChanged replaces p if its secrets have changed, without waiting for a second check. Call it after an attempt has
// failed and is done. It waits for the other attempts, or until ctx ends.
func (s *Supervisor) RestartIfSecretsChanged(ctx context.Context, p *Process) {
	readCtx, cancel := context.WithTimeout(ctx, recheckTimeout)
	defer cancel()

	if renewed := s.renewedSecrets(readCtx, p); renewed != nil {
		s.restartWith(ctx, p, renewed)
	}
}

// watchSecrets replaces p once two checks in a row have found the same new secrets. It returns when p or ctx ends.
func (s *Supervisor) watchSecrets(ctx context.Context, p *Process) {
	ctx, cancel := whileAlive(ctx, p)
	defer cancel()

	// A read has no timeout, so that a file system that hangs holds only one of the node's reads for each plugin.
	var previous secretValues
	for loop.Sleep(ctx, secretsInterval) {
		renewed := s.renewedSecrets(ctx, p)
		if renewed != nil && maps.Equal(renewed, previous) {
			s.restartWith(ctx, p, renewed)
		}
		previous = renewed
	}
}

// renewedSecrets returns the present values of p's secrets if any has changed, and otherwise nil. It also returns nil while one is
// unreadable or has become empty, because its file is probably being replaced.
func (s *Supervisor) renewedSecrets(ctx context.Context, p *Process) secretValues {
	present := secretValues{}
	for ref, old := range p.secretValues {
		value, err := s.host.cfg.Secrets.Read(ctx, ref)
		if err != nil || (value == "" && old != "") {
			return nil
		}
		present[ref] = value
	}

	if maps.Equal(present, p.secretValues) {
		return nil
	}
	return present
}

// restartWith stops p as soon as no attempt is using it, and holds new attempts back meanwhile. The supervisor then starts the
// next process with these secrets.
func (s *Supervisor) restartWith(ctx context.Context, p *Process, renewed secretValues) {
	// If p ends by itself, the attempts that wait for its successor would never be done.
	ctx, cancel := whileAlive(ctx, p)
	defer cancel()

	if s.users.Acquire(ctx, allUsers) != nil {
		return
	}
	defer s.users.Release(allUsers)

	if p.Err() == nil {
		p.renewed.Store(&renewed)
		p.Close()
	}
}

// whileAlive returns a context that also ends with p.
func whileAlive(ctx context.Context, p *Process) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	unregister := context.AfterFunc(p.life, cancel)
	return ctx, func() {
		unregister()
		cancel()
	}
}
