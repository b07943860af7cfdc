package stdout

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"penstock/emit/sink"
	"penstock/emit/sink/sinktest"
	"penstock/event"
	"penstock/internal/delivery"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// slowWriter writes one byte at a time, so that concurrent writes would interleave.
type slowWriter struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (s *slowWriter) Write(p []byte) (int, error) {
	for _, c := range p {
		s.mu.Lock()
		s.b.WriteByte(c)
		s.mu.Unlock()
	}
	return len(p), nil
}

func (s *slowWriter) lines() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return strings.SplitAfter(strings.TrimSuffix(s.b.String(), "\n"), "\n")
}

// This runs the checks that every sink must pass. Each line of the output must then be a whole event, although the writer
// takes only one byte at a time.
func TestSinkContract(t *testing.T) {
	w := &slowWriter{}
	sinktest.Run(t, New(w, nil), func() []string {
		if got := w.lines(); len(got) > 1 || got[0] != "" {
			for i := range got {
				got[i] = strings.TrimSuffix(got[i], "\n")
			}
			return got
		}
		return nil
	})

	for _, line := range w.lines() {
		e, err := event.ParseStructured([]byte(strings.TrimSuffix(line, "\n")))
		require.NoError(t, err)
		require.Equal(t, "/src", e.Source)
	}
}

type brokenWriter struct{}

func (brokenWriter) Write([]byte) (int, error) { return 0, errors.New("broken pipe") }

func TestBrokenPipeIsTransient(t *testing.T) {
	res := New(brokenWriter{}, nil).Deliver(t.Context(), sinktest.Batch("c", "1"))
	require.False(t, res.OK)
	require.Equal(t, delivery.ClassTransient, res.Class)
	require.Contains(t, res.Reason, "broken pipe")
}

// stuckWriter is a writer that blocks until release is closed.
type stuckWriter struct{ release chan struct{} }

func (s stuckWriter) Write(p []byte) (int, error) {
	<-s.release
	return len(p), nil
}

// Only one attempt writes to standard output at a time. Another one that waits behind a blocked write fails when its context
// ends.
func TestWaitingForAStuckWriterEndsWithTheAttempt(t *testing.T) {
	w := stuckWriter{make(chan struct{})}
	s := New(w, nil)

	// The first attempt takes the turn to write, and blocks.
	done := make(chan sink.Result)
	go func() { done <- s.Deliver(context.Background(), sinktest.Batch("c", "1")) }()
	require.Eventually(t, func() bool { return len(turn) == 1 }, time.Minute, time.Millisecond)

	// The second waits for that turn only until its context ends.
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	require.False(t, s.Deliver(ctx, sinktest.Batch("c", "1")).OK)

	close(w.release)
	require.True(t, (<-done).OK)
}

// An attempt fails at its timeout even if its write is still blocked. That write keeps the lock on the output (turn) until
// it returns, so that lines cannot interleave.
func TestABlockedWriteDoesNotKeepTheAttemptFromEnding(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := stuckWriter{make(chan struct{})}
		s := New(w, nil)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		require.Equal(t, delivery.ClassTransient, s.Deliver(ctx, sinktest.Batch("c", "1")).Class)
		require.Len(t, turn, 1, "no other batch may be written meanwhile")

		close(w.release)
		synctest.Wait()
		require.True(t, s.Deliver(t.Context(), sinktest.Batch("c", "2")).OK)
	})
}

// tearingWriter takes only the start of its first write, and then calls fail.
type tearingWriter struct {
	bytes.Buffer
	fail func() error
}

func (w *tearingWriter) Write(p []byte) (int, error) {
	if w.Len() > 0 {
		return w.Buffer.Write(p)
	}
	n, _ := w.Buffer.Write(p[:10])
	return n, w.fail()
}

func TestAWriteThatEndsInMidLineSpoilsNoLaterBatch(t *testing.T) {
	for name, fail := range map[string]func() error{
		"error": func() error { return errors.New("no space left on device") },
		"panic": func() error { panic("bug") },
	} {
		t.Run(name, func(t *testing.T) {
			w := &tearingWriter{fail: fail}
			s := New(w, func(any) {})
			batch := sinktest.Batch("c", "1")

			result := s.Deliver(t.Context(), batch)
			require.False(t, result.OK)
			require.Equal(t, delivery.ClassTransient, result.Class)
			require.Empty(t, turn)

			require.True(t, s.Deliver(t.Context(), batch).OK)
			require.True(t, s.Deliver(t.Context(), batch).OK)
			line := string(batch.Event(0).AppendStructured(nil))
			require.Equal(t, []string{line[:10], line, line, ""}, strings.Split(w.String(), "\n"))
		})
	}
}
