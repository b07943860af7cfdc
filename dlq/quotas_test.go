package dlq

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/untrusted"
	"penstock/internal/vfs/memfs"
)

// writer appends records with new ids.
type writer struct {
	*Volume
	t *testing.T
	n int
}

func (w *writer) write(channel string) error {
	w.n++
	r := record(w.n)
	r.Channel = channel
	return w.Append(w.t.Context(), []Record{r})
}

func (w *writer) fill(channel string) (err error) {
	for err == nil {
		err = w.write(channel)
	}
	require.ErrorIs(w.t, err, ErrFull)
	return err
}

func TestChannelsThatFillTheVolumeLeaveSpaceForOthers(t *testing.T) {
	for name, bound := range map[string]func(*Config){
		"max_bytes": func(c *Config) { c.MaxBytes = 1 << 20 },
		"max_files": func(c *Config) { c.MaxFiles, c.SegmentBytes = 4, 256<<10 },
	} {
		fsys := memfs.New()
		w := &writer{Volume: open(t, fsys, bound), t: t}
		require.Regexp(t, "channel evil.*discard.*dead_letter."+name, w.fill("evil"))
		require.InDelta(t, 7<<17, w.bytes(), 8<<10, "a lone channel gets 7/8")
		for i := range 4 {
			_ = w.fill(fmt.Sprint("evil", i))
		}
		require.NoError(t, w.write("honest"), name)
		if name == "max_files" {
			continue // a restart seals the last file
		}
		require.NoError(t, w.Close())
		w.Volume = open(t, fsys, bound)
		require.ErrorIs(t, w.write("evil"), ErrFull, "a restart does not reset the quotas")
		require.NoError(t, w.write("honest"))
	}
}

func TestFailedReplaysDoNotGrowAChannelBeyondItsQuota(t *testing.T) {
	w := &writer{Volume: open(t, memfs.New(), func(c *Config) { c.MaxBytes = 128 << 10 }), t: t}
	_ = w.fill("evil")
	var changes []Change
	for n := range w.n {
		changes = append(changes, Change{
			ID:              record(n).ID,
			RedeliveryCount: 2,
			Attempt: &delivery.Attempt{
				At:    at,
				Class: delivery.ClassTransient,
				Body:  untrusted.Stored(bytes.Repeat([]byte("x"), 1024)),
			},
		})
	}
	require.NoError(t, w.Update(t.Context(), changes))
	require.NoError(t, w.write("honest"))
	r, _, err := w.Get(record(w.n - 2).ID)
	require.NoError(t, err)
	require.Equal(t, 2, r.RedeliveryCount)
}

func TestTheVolumeIsFullWhileItRejectsALargeRecord(t *testing.T) {
	now := at
	w := &writer{t: t, Volume: open(t, memfs.New(), func(c *Config) { c.MaxBytes, c.Now = 1<<20, func() time.Time { return now } })}
	full := func() bool {
		st, err := w.Stats()
		require.NoError(t, err)
		return st.Full
	}
	large := func(n int) error {
		r := record(n)
		r.Event.Data = fmt.Appendf(nil, `"%0500000d"`, n)
		return w.Append(t.Context(), []Record{r})
	}
	require.NoError(t, large(1))
	require.False(t, full())
	require.ErrorIs(t, large(2), ErrFull)
	require.True(t, full())
	now = now.Add(2 * time.Minute)
	require.False(t, full(), "the writer is gone")
	require.ErrorIs(t, large(2), ErrFull)
	_, err := w.Prune(t.Context(), func(string) bool { return false }, func(*Record) bool { return false })
	require.NoError(t, err)
	require.False(t, full(), "there is space again")
}
