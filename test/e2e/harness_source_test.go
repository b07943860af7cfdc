package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/plugin"
)

// counterEnv lets a node start this test binary as the plugin "counter".
func counterEnv(t *testing.T) []string {
	self, err := os.Executable()
	require.NoError(t, err)
	return []string{"PENSTOCK_PLUGINS_EXECUTABLES=counter=" + self}
}

func counterSource(dir string) string {
	return fmt.Sprintf(`"sources":[{"name":"in","plugin":{"name":"counter","config":{"dir":%q}},"start_offsets":{"p":"100:0"}}]`, dir)
}

// counter is a source of the numbers after its offset. Like a queue, it never returns an acknowledged number again.
// Multiples of 10 are not JSON. Its directory has the files pid and acked.
type counter struct {
	Dir  string
	last int
}

func numberIn(dir, file string) int {
	b, _ := os.ReadFile(filepath.Join(dir, file))
	n, _ := strconv.Atoi(string(b))
	return n
}

func (c *counter) Describe(*plugin.Instance) (*plugin.Description, error) {
	return &plugin.Description{}, nil
}
func (c *counter) Check(context.Context, *plugin.Instance) []*plugin.Finding { return nil }
func (c *counter) Close() error                                              { return nil }

func (c *counter) Open(_ context.Context, req *plugin.OpenSourceRequest) (plugin.Source, error) {
	if err := req.Instance.DecodeConfig(c); err != nil {
		return nil, err
	}
	offset := int(req.Offsets[0].Position)
	if len(req.Checkpoint) > 0 && string(req.Checkpoint) != strconv.Itoa(offset) {
		return nil, fmt.Errorf("checkpoint %s and offset %d are of different batches", req.Checkpoint, offset)
	}
	c.last = max(offset, numberIn(c.Dir, "acked"))
	plugin.SetGauge("lag_records", 7)
	return c, os.WriteFile(filepath.Join(c.Dir, "pid"), []byte(strconv.Itoa(os.Getpid())), 0o600)
}

func (c *counter) Read(context.Context, *plugin.ReadRequest) (*plugin.SourceBatch, error) {
	time.Sleep(10 * time.Millisecond)
	b := &plugin.SourceBatch{}
	for range 5 {
		c.last++
		e := &plugin.Event{Id: strconv.Itoa(c.last), Source: "/counter", Type: "n", DataKind: plugin.DataJSON, Data: []byte(`{"k":"a"}`)}
		if c.last%10 == 0 {
			e.Data = []byte("{\xff")
		}
		b.Records = append(b.Records, &plugin.Record{Event: e})
	}
	b.Checkpoint, b.Offsets = []byte(strconv.Itoa(c.last)), []*plugin.Offset{{Partition: "p", Position: uint64(c.last)}}
	return b, nil
}

func (c *counter) Ack(_ context.Context, req *plugin.AckRequest) error {
	return os.WriteFile(filepath.Join(c.Dir, "acked"), req.Checkpoint, 0o600)
}

func (c *counter) Cleanup(_ context.Context, in *plugin.Instance) error {
	if err := in.DecodeConfig(c); err != nil {
		return err
	}
	return os.RemoveAll(c.Dir)
}
