package simnet

import (
	"io"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

var a, b = netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2")

// pair is a connection from a to b.
type pair struct {
	*Net
	sender   *Process
	from, to net.Conn
}

func withPair(t *testing.T, test func(*testing.T, pair)) {
	synctest.Test(t, func(t *testing.T) {
		n := New(1)
		p := pair{Net: n, sender: n.Start(a)}
		l, err := n.Start(b).Listen(net.ListenConfig{}, "0.0.0.0:80")
		require.NoError(t, err)
		p.from, err = p.sender.DialContext(t.Context(), "tcp", "10.0.0.2:80")
		require.NoError(t, err)
		p.to, err = l.Accept()
		require.NoError(t, err)
		test(t, p)
	})
}

func (p pair) write(t *testing.T, text string) {
	_, err := io.WriteString(p.from, text)
	require.NoError(t, err)
}

func TestAStreamKeepsItsOrderThroughDelaysAndCuts(t *testing.T) {
	withPair(t, func(t *testing.T, p pair) {
		end := p.Delay(a, b, time.Second)
		p.write(t, "slow ")
		end()

		heal := p.Cut(a, b)
		p.write(t, "held ")
		time.AfterFunc(5*time.Second, heal)
		p.write(t, "last")
		p.sender.Kill()

		began := time.Now()
		got, err := io.ReadAll(p.to)
		require.NoError(t, err)
		require.Equal(t, "slow held last", string(got))
		require.GreaterOrEqual(t, time.Since(began), 5*time.Second)
	})
}

func TestADialOverACutLinkTimesOut(t *testing.T) {
	withPair(t, func(t *testing.T, p pair) {
		defer p.Cut(b, a)()
		_, err := p.sender.Dial(t.Context(), &net.Dialer{Timeout: 3 * time.Second}, "10.0.0.2:80")
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
	})
}

func TestAMachineWithoutPowerSendsNothingMore(t *testing.T) {
	withPair(t, func(t *testing.T, p pair) {
		heal := p.Cut(a, b)
		p.write(t, "only in its kernel")
		p.sender.PowerOff()
		heal()
		require.NoError(t, p.from.Close())
		got, err := io.ReadAll(p.to)
		require.ErrorIs(t, err, syscall.ETIMEDOUT)
		require.Empty(t, got)
		_, err = p.sender.DialContext(t.Context(), "tcp", "10.0.0.2:80")
		require.ErrorIs(t, err, syscall.ENETDOWN)
	})
}

func TestAResetDropsTheBytesOnTheirWay(t *testing.T) {
	withPair(t, func(t *testing.T, p pair) {
		p.write(t, "lost")
		require.Equal(t, 1, p.Reset(a, b))
		_, err := p.to.Read(make([]byte, 4))
		require.ErrorIs(t, err, syscall.ECONNRESET)
	})
}

func TestADeadlineWakesAReader(t *testing.T) {
	withPair(t, func(t *testing.T, p pair) {
		time.AfterFunc(time.Second, func() { _ = p.to.SetDeadline(time.Unix(1, 0)) })
		_, err := p.to.Read(make([]byte, 1))
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)
	})
}

func TestABlackholeEndsAnIdleConnectionSoonAndABusyOneLate(t *testing.T) {
	withPair(t, func(t *testing.T, p pair) {
		began := time.Now()
		require.Equal(t, 1, p.Blackhole(b, a))
		p.write(t, "lost")

		got, err := io.ReadAll(p.to)
		require.ErrorIs(t, err, syscall.ETIMEDOUT)
		require.Empty(t, got)
		require.Equal(t, keepAlive, time.Since(began))
		require.NoError(t, p.to.Close())

		_, err = p.sender.DialContext(t.Context(), "tcp", "10.0.0.2:80")
		require.NoError(t, err, "new connections work")

		_, err = io.ReadAll(p.from)
		require.ErrorIs(t, err, syscall.ETIMEDOUT)
		require.Equal(t, retransmitLimit, time.Since(began))
	})
}
