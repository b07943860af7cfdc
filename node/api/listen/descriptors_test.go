package listen

import (
	"bytes"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestConnectionLimitIsLoweredToFitTheDescriptorLimit(t *testing.T) {
	want := Limits{Served: 4096, Crowded: 256, PerAddress: 1024, Local: 16}
	for name, c := range map[string]struct {
		most, open, connections int
		served                  int
	}{
		"plenty":                 {65536, 40, 0, 4096},
		"as many as it takes":    {5050, 40, 0, 4096},
		"a little too few":       {5000, 40, 0, 4063},
		"1024":                   {1024, 40, 0, 733},
		"1024, taken":            {1024, 640, 600, 733},
		"1024, log has grown":    {1024, 440, 0, 383},
		"hardly any":             {64, 60, 0, 6},
		"the limit is not known": {0, 40, 0, 4096},
	} {
		t.Run(name, func(t *testing.T) {
			var log bytes.Buffer
			d := Descriptors{most: c.most, count: func() int { return c.open }}
			var got Limits
			for range 2 {
				got = d.fit(want, c.connections, slog.New(slog.NewTextHandler(&log, nil)))
			}

			require.Equal(t, c.served, got.Served)
			if c.served == want.Served {
				require.Equal(t, want, got)
				require.Empty(t, log.String())
				return
			}

			require.Less(t, c.open-c.connections+got.Served+got.Crowded+got.Local, max(c.most, 70))
			require.Equal(t, 1, bytes.Count(log.Bytes(), []byte("limits.connections is lowered")), "the warning is logged once")
			require.Contains(t, log.String(), "open_files_limit=")
		})
	}
}

func TestIdleConnectionsAreClosedWhenTheLimitDrops(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	limited := Limit(l, Limits{Served: 10, Crowded: 1, PerAddress: 10, Local: 1})
	defer limited.Close()

	var dialled []net.Conn
	for range 5 {
		c, err := net.Dial("tcp", l.Addr().String())
		require.NoError(t, err)
		defer c.Close()
		accepted, err := limited.Accept()
		require.NoError(t, err)
		defer accepted.Close()
		dialled = append(dialled, c)
	}

	limited.resize(Limits{Served: 2, Crowded: 1, PerAddress: 10, Local: 1})
	limited.trim()
	require.Equal(t, 2, limited.opened())

	require.NoError(t, dialled[0].SetReadDeadline(time.Now().Add(time.Minute)))
	_, err = dialled[0].Read(make([]byte, 1))
	require.ErrorContains(t, err, "EOF", "the longest idle connection is closed")
}
