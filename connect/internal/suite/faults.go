package suite

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/systems"
)

// inject causes each fault in turn. awaitProgress must block until a record that was written after the call has arrived.
func (s System) inject(c *Cluster, channel func(config Map) Map, awaitProgress func()) {
	outage := 2 * time.Second
	if systems.Full() {
		outage = time.Minute
	}

	awaitProgress()
	for _, fault := range []struct {
		name  string
		cause func()
	}{
		{"the connector is killed", c.KillConnectors},
		{"responses are lost", func() { s.LoseResponse(); s.LoseResponse() }},
		{"the owner is killed", func() { c.KillOwner(awaitProgress) }},
		{"the server restarts", func() { s.Stop(); s.Start() }},
		{"the credentials are wrong", func() { s.useWrongCredentials(c, channel) }},
		{"the server is away for " + outage.String(), func() { s.Stop(); time.Sleep(outage); s.Start() }},
	} {
		c.t.Log("fault:", fault.name)
		fault.cause()
		awaitProgress()
	}
}

// useWrongCredentials temporarily applies wrong credentials, and requires that both the connector check and the node's log
// quote the server's error.
func (s System) useWrongCredentials(c *Cluster, channel func(config Map) Map) {
	right, wrong := channel(s.Config), channel(s.Config.With(s.WrongCredentials))
	out, err := c.Run("connector", "check", "-f", c.specFile(right))
	require.NoError(c.t, err, out)
	out, err = c.Run("connector", "check", "-f", c.specFile(wrong))
	require.Error(c.t, err, out)
	require.Contains(c.t, out, s.Denied)

	before := strings.Count(c.logs(), s.Denied)
	c.Apply(wrong)
	Eventually(c.t, "the server's rejection", func() error {
		if strings.Count(c.logs(), s.Denied) == before {
			return fmt.Errorf("no node has logged %q", s.Denied)
		}
		return nil
	})
	c.Apply(right)
}

// load writes the numbers from 0 on, in the background.
type load struct {
	t       *testing.T
	write   func(numbers []int) error
	written atomic.Int64
	cancel  context.CancelFunc
	running sync.WaitGroup
}

const (
	loadStep     = 10
	loadInterval = 50 * time.Millisecond
)

func startLoad(t *testing.T, write func(numbers []int) error) *load {
	l := &load{t: t, write: write}
	l.resume()
	t.Cleanup(func() { l.pause() })
	return l
}

func (l *load) resume() {
	ctx, cancel := context.WithCancel(l.t.Context())
	l.cancel = cancel
	l.running.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(loadInterval) {
			numbers := make([]int, loadStep)
			for i := range numbers {
				numbers[i] = int(l.written.Load()) + i
			}
			if !assert.NoError(l.t, l.write(numbers)) {
				return
			}
			l.written.Add(loadStep)
		}
	})
}

// pause waits for the running write, and returns the number of records so far.
func (l *load) pause() int {
	l.cancel()
	l.running.Wait()
	return int(l.written.Load())
}

// next returns a record count that can only be reached by a write that has not started yet.
func (l *load) next() int { return int(l.written.Load()) + loadStep + 1 }
