//go:build linux

package control

import (
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Each exit is reported, with the signals that the harness sent, before any caller can see that the process has ended.
func TestEveryProcessExitIsReported(t *testing.T) {
	var told []Exit
	p := NewProcess("p", "", t.TempDir()+"/log", nil, []string{"sh", "-c", "exit 2"})
	p.OnExit = func(e Exit) { told = append(told, e) }
	require.NoError(t, p.Start())
	_, err := p.Wait(t.Context())
	require.NoError(t, err)
	require.Len(t, told, 1)
	require.Equal(t, 2, told[0].Code)
	require.Empty(t, told[0].Sent)

	q := NewProcess("q", "", t.TempDir()+"/log", nil, []string{"sleep", "60"})
	q.OnExit = p.OnExit
	require.NoError(t, q.Start())
	_, err = q.Kill(t.Context())
	require.NoError(t, err)
	require.Len(t, told, 2)
	require.True(t, told[1].Sent[syscall.SIGKILL])
}

func TestAnExitIsExpectedOnlyIfTheHarnessCausedIt(t *testing.T) {
	var n Node
	now := time.Now()
	sent := func(s ...syscall.Signal) map[syscall.Signal]bool {
		m := map[syscall.Signal]bool{}
		for _, x := range s {
			m[x] = true
		}
		return m
	}
	require.True(t, n.allowed.expect(Exit{Code: -1, Signal: syscall.SIGKILL, Sent: sent(syscall.SIGKILL), At: now}))
	require.False(t, n.allowed.expect(Exit{Code: -1, Signal: syscall.SIGKILL, At: now}), "the harness sent no signal, so the kernel ran out of memory")
	require.False(t, n.allowed.expect(Exit{Code: -1, Signal: syscall.SIGSEGV, Sent: sent(syscall.SIGKILL), At: now}))
	for code, want := range map[int]bool{0: true, 14: true, 2: false, 10: false} {
		require.Equal(t, want, n.allowed.expect(Exit{Code: code, Sent: sent(syscall.SIGTERM), At: now}), code)
		require.False(t, n.allowed.expect(Exit{Code: code, At: now}), code)
	}

	one, two := n.Allow(10), n.Allow(10, 3)
	require.True(t, n.allowed.expect(Exit{Code: 10, At: now}))
	require.False(t, n.allowed.expect(Exit{Code: 2, At: now}), "a panic is never expected")
	one()
	require.True(t, n.allowed.expect(Exit{Code: 10, At: now.Add(time.Hour)}), "the other fault still allows the exit")
	two()
	two()
	require.True(t, n.allowed.expect(Exit{Code: 10, At: time.Now()}), "the fault may end the process a moment later")
	require.False(t, n.allowed.expect(Exit{Code: 10, At: time.Now().Add(2 * lingering)}))
}
