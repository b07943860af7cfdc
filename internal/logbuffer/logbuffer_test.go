package logbuffer

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// output records lines without their padding.
type output struct {
	delay   time.Duration
	blocked chan struct{} // if set, writes wait until it is closed
	err     error
	lines   []string
}

func (o *output) Write(p []byte) (int, error) {
	time.Sleep(o.delay)
	if o.blocked != nil {
		<-o.blocked
	}
	if o.err != nil {
		return 0, o.err
	}

	o.lines = append(o.lines, strings.TrimSpace(string(p)))
	return len(p), nil
}

func (o *output) buffered() *Writer {
	return New(o, func(lines uint64) { fmt.Fprintln(o, "dropped", lines) })
}

func TestAHealthyOutputHasEachLineWhenWriteReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := &output{delay: time.Millisecond}
		w := out.buffered()

		for i := range 200 {
			fmt.Fprintln(w, i)
			require.Len(t, out.lines, i+1)
			time.Sleep(100 * time.Millisecond)
		}
	})
}

func TestABlockedOutputLosesTheOldestLinesAndCountsThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := &output{blocked: make(chan struct{})}
		w := out.buffered()

		began := time.Now()
		for i := range 10 {
			fmt.Fprintf(w, "%*d", maxBytes/2, i)
		}
		w.Flush()
		require.Equal(t, waitPerSecond+flushTimeout, time.Since(began))
		require.EqualValues(t, 7, w.Dropped())

		close(out.blocked)
		w.Flush()
		require.Equal(t, []string{"0", "dropped 7", "8", "9"}, out.lines)
	})
}

func TestASlowOutputDelaysABurstOnlyBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := &output{delay: 3 * time.Millisecond}
		w := out.buffered()

		began := time.Now()
		for i := range 300 {
			fmt.Fprintln(w, i)
		}
		require.Equal(t, waitPerSecond, time.Since(began))

		w.Flush()
		require.Len(t, out.lines, 300)
	})
}

func TestRejectedLinesAreReportedWhenTheOutputWorksAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out := &output{err: syscall.ENOSPC}
		w := out.buffered()
		fmt.Fprintln(w, "a")
		fmt.Fprintln(w, "b")

		out.err = nil
		fmt.Fprintln(w, "c")
		require.Equal(t, []string{"dropped 2", "c"}, out.lines)
	})
}
