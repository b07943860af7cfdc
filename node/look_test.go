package node

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/internal/testkit/bubble"
)

// lookEvery is how often a node checks that its files are still there.
const lookEvery = time.Second

// An fsync of an unlinked file succeeds, but must not count towards the majority.
func TestNodeStopsWhenItsFilesAreRemoved(t *testing.T) {
	replace := func(path string) error {
		b, err := os.ReadFile(path)
		if err == nil {
			err = os.WriteFile(path+".copy", b, 0o600)
		}
		if err == nil {
			err = os.Rename(path+".copy", path)
		}
		return err
	}

	aside := func(path string) error { return os.Rename(path, path+".old") }
	newest := func(change func(string) error) func(string) error {
		return func(dir string) error {
			files, err := filepath.Glob(filepath.Join(dir, "wal-*.seg"))
			if err != nil || len(files) == 0 {
				return os.ErrNotExist
			}
			return change(files[len(files)-1])
		}
	}

	for name, c := range map[string]struct {
		file string
		take func(path string) error
	}{
		"log removed":              {logDir, os.RemoveAll},
		"log renamed":              {logDir, aside},
		"newest segment replaced":  {logDir, newest(replace)},
		"newest segment renamed":   {logDir, newest(aside)},
		"mark removed":             {logDir + "/mark", os.Remove},
		"vote removed":             {"stable.db", os.Remove},
		"vote replaced":            {"stable.db", replace},
		"identity removed":         {"identity", os.Remove},
		"state replaced":           {"fsm.db", replace},
		"folder of snapshots gone": {"snapshots", os.RemoveAll},
	} {
		bubble.Run(t, name, func(t *testing.T) {
			cfg := single(t)
			ctx, cancel := context.WithCancel(t.Context())
			ready, fatals, done := make(chan Info, 1), make(chan int, 8), make(chan error, 1)

			opts := quiet(t)
			opts.Ready = func(i Info) { ready <- i }
			opts.Fatal = func(code int, _ error) {
				select {
				case fatals <- code:
				default:
				}
			}

			go func() { done <- Run(ctx, cfg, opts) }()
			defer func() { cancel(); <-done }()
			<-ready

			r := &running{t: t, cfg: cfg}
			r.putChannel("orders")
			time.Sleep(2 * lookEvery) // each file was seen in its place
			require.Empty(t, fatals)

			require.NoError(t, c.take(filepath.Join(cfg.Node.DataDir, c.file)))
			select {
			case code := <-fatals:
				require.Equal(t, datadir.ExitDisk, code)
			case <-time.After(3 * lookEvery):
				require.Fail(t, "the node did not stop")
			}

			code, body := r.request("POST", "/v1/channels/orders/events", "application/x-ndjson", strings.NewReader("1\n"))
			if !strings.HasPrefix(c.file, logDir) {
				return // the process is over here, and this one is not
			}
			require.NotEqual(t, 200, code, body)
		})
	}
}
