package node

import (
	"bufio"
	"io"
	"net/http"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/testkit/bubble"
	"penstock/node/config"
	"penstock/node/internal/testbed"
	"penstock/node/storage"
)

func TestAnUnknownCommandHasAnExitCodeThatSystemdDoesNotRestart(t *testing.T) {
	const unknown = 200 // as the kind of a command, a feature level or the first byte of an entry
	for _, entry := range [][]byte{
		command.AppendEntry(nil, 1, [][]byte{{unknown, 1}}),
		command.AppendEntry(nil, 1, [][]byte{{byte(command.KindFeature), unknown}}),
		command.AppendEntry(nil, 1, [][]byte{command.Encode(command.Feature{Level: unknown})}),
		{unknown},
	} {
		b := testbed.New(t)
		_, err := (&storage.Storage{Machine: b.Machine}).StateMachine().Apply(b.Applied()+1, 1, entry)
		require.Equal(t, 13, ExitCode(startError("cluster", err)), "%v", err)
	}

	unit, err := os.ReadFile("../deploy/systemd/penstock.service")
	require.NoError(t, err)
	require.Regexp(t, `(?m)^RestartPreventExitStatus=.*\b13\b`, string(unit))
}

func TestProfilesAreOffByDefaultAndRejectWebPages(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		require.Empty(t, config.Default().Node.Debug)

		cfg := single(t)
		cfg.Node.Debug = bubble.FreeAddr(t)
		r := start(t, cfg)

		for header, want := range map[string]int{
			"Host: localhost": 200, "Host: evil.example": 403, "Host: localhost\r\nOrigin: http://evil.example": 403,
		} {
			c := bubble.Dial(t, cfg.Node.Debug)
			_, err := io.WriteString(c, "GET /debug/pprof/goroutine?debug=2 HTTP/1.1\r\n"+header+"\r\n\r\n")
			require.NoError(t, err)
			response, err := http.ReadResponse(bufio.NewReader(c), nil)
			require.NoError(t, err)
			require.Equal(t, want, response.StatusCode, header)
			require.NoError(t, c.Close())
		}

		r.stop()
		require.NoError(t, r.wait())
	})
}
