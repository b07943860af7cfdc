package webhook

import (
	"context"
	"crypto/tls"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/internal/spec"
)

func TestAPanicWhileSigningInIsATransientFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reported []any
		s, err := New(Config{Webhook: spec.Webhook{URL: "http://crm.example"}, OnPanic: func(value any) { reported = append(reported, value) }})
		require.NoError(t, err)
		defer s.Close()

		_, err = s.credentials.get(t.Context(), "the issuer", "", func(context.Context) (*credential, error) { panic("bug") })
		require.Equal(t, sink.Panicked, withoutCredentials(err))
		require.Equal(t, []any{"bug"}, reported)

		// The cache asks again after its backoff.
		time.Sleep(time.Minute)
		fresh := &credential{token: "t", life: time.Hour}
		got, err := s.credentials.get(t.Context(), "the issuer", "", func(context.Context) (*credential, error) { return fresh, nil })
		require.NoError(t, err)
		require.Same(t, fresh, got)
	})
}

// panickingConn panics at every write.
type panickingConn struct {
	net.Conn
	closed bool
}

func (*panickingConn) Write([]byte) (int, error) { panic("bug") }

func (c *panickingConn) Close() error {
	c.closed = true
	return nil
}

func TestAPanicInTheHandshakeClosesTheConnection(t *testing.T) {
	tcp := new(panickingConn)
	require.PanicsWithValue(t, "bug", func() { _, _ = dialer{}.handshake(t.Context(), tcp, &tls.Config{}, "crm.example:443") })
	require.True(t, tcp.closed)
}
