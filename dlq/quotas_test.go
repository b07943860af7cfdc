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

// fill writes to a channel until the volume rejects it as full, and returns that error.
func (w *writer) fill(channel string) (err error) {
	for err == nil {
		err = w.write(channel)
	}
	require.ErrorIs(w.t, err, ErrFull)
	return err
}

// A channel may use only 7/8 of the space that the others leave, so a channel with few dead letters can still write
// after others have hit their quotas.
func TestChannelsThatFillTheVolumeLeaveSpaceForOthers(t *testing.T) {
	for name, bound := range map[string]func(*Config){
		"max_bytes": func(c *Config) { c.MaxBytes = 1 << 20 },
		"max_files": func(c *Config) { c.MaxFiles, c.SegmentBytes = 4, 256<<10 },
	} {
		fsys := memfs.New()
		w := &writer{Volume: open(t, fsys, bound), t: t}

		require.Regexp(t, "channel evil.*discard.*dead_letter."+name, w.fill("evil"))
		require.InDelta(t, (1<<20)*7/8, w.bytes(), 8<<10, "a lone channel gets 7/8 of the 1 MiB")

		// Further greedy channels each get only a share of what is left.
		for i := range 4 {
			_ = w.fill(fmt.Sprint("evil", i))
		}
		require.NoError(t, w.write("honest"), name)

		if name == "max_files" {
			continue // A restart would seal the last file, and a sealed file counts as full.
		}
		require.NoError(t, w.Close())
		w.Volume = open(t, fsys, bound)
		require.ErrorIs(t, w.write("evil"), ErrFull, "a restart does not reset the quotas")
		require.NoError(t, w.write("honest"))
	}
}

// A failed replay normally adds its details to the record. For a channel that has used up its share of the volume, the
// replay is counted without taking the space of other channels.
func TestFailedReplaysDoNotGrowAChannelBeyondItsQuota(t *testing.T) {
	w := &writer{Volume: open(t, memfs.New(), func(c *Config) { c.MaxBytes = 128 << 10 }), t: t}
	_ = w.fill("evil")

	// Each record gets a failed replay with a response of 1 KiB, which would nearly double the channel's size.
	var changes []Change
	for n := range w.n {
		changes = append(changes, Change{
			ID:              record(n).ID,
			RedeliveryCount: 2,
			Attempt: &delivery.Attempt{
				At:    startTime,
				Class: delivery.ClassTransient,
				Body:  untrusted.Stored(bytes.Repeat([]byte("x"), 1024)),
			},
		})
	}

	require.NoError(t, w.Update(t.Context(), changes))
	require.NoError(t, w.write("honest"))

	// The replays are still counted.
	r, _, err := w.Get(record(w.n - 2).ID)
	require.NoError(t, err)
	require.Equal(t, 2, r.RedeliveryCount)
}

// Stats reports a full volume while a recently rejected record still does not fit, even if smaller ones would.
func TestTheVolumeIsFullWhileItRejectsALargeRecord(t *testing.T) {
	now := startTime
	v := open(t, memfs.New(), func(c *Config) {
		c.MaxBytes = 1 << 20
		c.Now = func() time.Time { return now }
	})

	full := func() bool { return statsOf(t, v).Full }

	// A channel's quota has room for one record of 500 KB, but not for two.
	large := func(n int) error {
		r := record(n)
		r.Event.Data = fmt.Appendf(nil, `"%0500000d"`, n)
		return v.Append(t.Context(), []Record{r})
	}

	require.NoError(t, large(1))
	require.False(t, full())
	require.ErrorIs(t, large(2), ErrFull)
	require.True(t, full())

	now = now.Add(2 * rejectionTTL)
	require.False(t, full(), "a rejection is forgotten when its writer stops retrying")

	require.ErrorIs(t, large(2), ErrFull)
	keepNone := func(*Record) bool { return false }
	_, err := v.Prune(t.Context(), noneKnownOpen, keepNone)
	require.NoError(t, err)
	require.False(t, full(), "there is space again")
}

// An emitter goes on without the record of a parked event, but not without that of a dead letter or of poison.
func TestTheRecordsOfParkedEventsLeaveSpaceForDeadLetters(t *testing.T) {
	for name, bound := range map[string]func(*Config){
		"max_bytes": func(c *Config) { c.MaxBytes = 1 << 20 },
		"max_files": func(c *Config) { c.MaxFiles, c.SegmentBytes = 8, 128<<10 },
	} {
		w := &writer{Volume: open(t, memfs.New(), bound), t: t}

		var err error
		for ; err == nil; w.n++ {
			parked := record(w.n)
			parked.Channel, parked.State = "c", Parked
			err = w.Append(t.Context(), []Record{parked})
		}
		require.ErrorIs(t, err, ErrFull, name)
		require.False(t, w.Rejecting(), name)

		for range 20 {
			require.NoError(t, w.write("c"), name)
		}
	}
}
