package feed

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
)

// failingReads is a cluster whose reads of offsets can fail, or be preceded by something else.
type failingReads struct {
	*cluster
	beforeRead func() error
}

func (c failingReads) Offset(ctx context.Context, channel, source, partition string) (apitype.SourceOffset, bool, error) {
	if err := c.beforeRead(); err != nil {
		return apitype.SourceOffset{}, false, err
	}
	return c.cluster.Offset(ctx, channel, source, partition)
}

// backup returns a function that takes the cluster back to its present events and offsets.
func (c *cluster) backup() (restore func()) {
	offset, head, events := c.offset, c.head, len(c.accepted)
	return func() {
		for _, id := range c.keys[events:] {
			delete(c.seen, id)
		}
		c.offset, c.head = offset, head
		c.keys, c.accepted = c.keys[:events], c.accepted[:events]
	}
}

func problem(status int) error { return &client.Problem{Problem: apitype.Problem{Status: status}} }

func TestFeedStopsIfItsOffsetGoesBackAndTheNextRunSendsTheLostLines(t *testing.T) {
	text, want := numbered(6)
	cfg := Config{Source: "app", MaxEvents: 1}
	const lastBeforeRestore = 4

	// Each case restores the cluster at another point after the fourth line.
	for name, restoreAt := range map[string]func(c *cluster, restore func()){
		"before the next request": func(_ *cluster, restore func()) { restore() },
		"between two attempts": func(c *cluster, restore func()) {
			c.before = func(int) error {
				c.before = nil
				restore()
				return &client.UnknownError{Err: errors.New("connection reset")}
			}
		},
	} {
		for backedUp := range lastBeforeRestore {
			synctest.Test(t, func(t *testing.T) {
				c := &cluster{}
				restore := c.backup()
				c.after = func(request int) error {
					switch request {
					case backedUp:
						restore = c.backup()
					case lastBeforeRestore:
						restoreAt(c, restore)
					}
					return nil
				}

				err := New(cfg, c).Stream(ctx, "stdin", strings.NewReader(text))
				require.ErrorContains(t, err, "run the command again", "%s, with %d lines in the backup", name, backedUp)
				require.False(t, client.Unknown(err))
				require.Len(t, c.accepted, backedUp, "nothing was sent after the restore")

				again := New(cfg, c)
				require.NoError(t, again.Stream(ctx, "stdin", strings.NewReader(text)))
				require.Equal(t, want, c.accepted)
				require.EqualValues(t, len(want)-backedUp, again.Summary().Sent)
			})
		}
	}
}

func TestFeedChecksItsOffsetAfterTheLastRequest(t *testing.T) {
	c := &cluster{}
	restore := c.backup()
	c.after = func(int) error {
		restore()
		return nil
	}

	err := New(Config{Source: "app"}, c).File(ctx, file(t, "a.ndjson", "1\n"))
	require.ErrorContains(t, err, "went back from byte 2 to 0")
}

func TestFeedChecksItsOffsetBeforeTheFirstRequestOfAResumedRun(t *testing.T) {
	c := &cluster{}
	restore := c.backup()
	require.NoError(t, New(Config{Source: "app"}, c).Stream(ctx, "stdin", strings.NewReader("1\n")))

	// The first two reads are those of the offset at which the run resumes, and of its fingerprint.
	reads := 0
	restoring := failingReads{c, func() error {
		if reads++; reads == 3 {
			restore()
		}
		return nil
	}}
	err := New(Config{Source: "app"}, restoring).Stream(ctx, "stdin", strings.NewReader("1\n2\n"))
	require.ErrorContains(t, err, "went back from byte 2 to 0")
	require.Empty(t, c.accepted)
}

func TestFeedDoesNotTakeAnUnknownOutcomeForALoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		text, want := numbered(9)

		// Of any three requests, one is lost before its commit and one after it.
		loseEvery := func(remainder int) func(int) error {
			return func(request int) error {
				if request%3 == remainder {
					return &client.UnknownError{Err: errors.New("timeout")}
				}
				return nil
			}
		}
		c := &cluster{before: loseEvery(1), after: loseEvery(2)}

		require.NoError(t, New(Config{Source: "app", MaxEvents: 1}, c).Stream(ctx, "stdin", strings.NewReader(text)))
		require.Equal(t, want, c.accepted)
	})
}

func TestFeedRetriesTheCheckOfItsOffsetAsLongAsARequest(t *testing.T) {
	for name, outage := range map[string]error{
		"a broken connection": errors.New("connection reset"),
		"no leader":           problem(503),
		"a proxy's error":     problem(502),
		"a proxy's timeout":   problem(408),
	} {
		for length, survives := range map[time.Duration]bool{110 * time.Second: true, time.Hour: false} {
			synctest.Test(t, func(t *testing.T) {
				// The outage begins after the first request.
				c := &cluster{}
				ends := time.Now().Add(length)
				reads := failingReads{c, func() error {
					if c.requests > 0 && time.Now().Before(ends) {
						return outage
					}
					return nil
				}}

				f := New(Config{Source: "app", MaxEvents: 1}, reads)
				err := f.Stream(ctx, "stdin", strings.NewReader("1\n2\n"))
				require.Equal(t, survives, err == nil, "%s for %s: %v", name, length, err)
				require.False(t, client.Unknown(err), "a failed read commits nothing")
			})
		}
	}
}

// recordedSends is a cluster that notes the options of each request.
type recordedSends struct {
	*cluster
	sent []client.SendOptions
}

func (c *recordedSends) Send(ctx context.Context, channel string, body []byte, contentType string, o client.SendOptions) (apitype.SendResult, error) {
	c.sent = append(c.sent, o)
	return c.cluster.Send(ctx, channel, body, contentType, o)
}

// Otherwise a restored cluster would take blank and skipped lines for lost events, and hold the offset back in every run.
func TestEachRequestBeginsAtTheOffsetOfTheOneBefore(t *testing.T) {
	c := &recordedSends{cluster: &cluster{}}
	cfg := Config{Source: "app", MaxEvents: 1, Skip: func(*LineError) {}}
	for _, text := range []string{"\n\n1\n", "\n\n1\n\noops\n2\n\n3\n"} {
		require.NoError(t, New(cfg, c).Stream(ctx, "stdin", strings.NewReader(text)))
	}
	require.Len(t, c.accepted, 3)

	var reached apitype.SourceOffset
	for _, o := range c.sent {
		if strings.HasSuffix(o.Partition, fingerprintSuffix) {
			require.Equal(t, &apitype.SourceOffset{}, o.Previous)
			continue
		}
		require.Equal(t, &reached, o.Previous)
		reached = *o.Offset
	}
}

func TestFeedWithoutASourceReadsNoOffset(t *testing.T) {
	reads := failingReads{&cluster{}, func() error { return problem(403) }}
	require.NoError(t, New(Config{MaxEvents: 1}, reads).Stream(ctx, "stdin", strings.NewReader("1\n2\n")))
}
