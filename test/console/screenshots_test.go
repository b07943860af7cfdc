package console

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"image/png"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

var screenshots = flag.String("screenshots", "", "take the screenshots whose names match this regular expression")

// published are the screenshots that the documents show, with their names in docs/images.
var published = map[string]string{
	"demo-overview-light-1440":           "console-overview",
	"replayable-dead-letters-light-1440": "console-dead-letters",
	"troubled-event-dark-1440":           "console-event",
}

// TestScreenshots is "make screenshots". It also requires that no page is wider than its window.
func TestScreenshots(t *testing.T) {
	if *screenshots == "" {
		systems.RunsWith(t, "screenshots")
	}
	b := startBrowser(t)
	b.run("demo", func(t *testing.T) {
		home, api := startDemo(t)
		(&shop{cluster: &cluster{api: api}}).awaitHistory(t, 8)
		b.shoot(home, "demo", [][2]string{{"overview", "?last=15m"}, {"emitter", "emitter?channel=orders&name=billing&last=15m"}})
	})
	c := startCluster(t)
	home := consoleOf(c.Nodes[1])
	b.logIn(home, rootToken)
	b.shoot(home, "empty", [][2]string{
		{"overview", ""}, {"events", "events"}, {"channels", "channels"}, {"emitters", "emitters"}, {"dead-letters", "dead-letters"},
		{"jobs", "jobs"}, {"cluster", "cluster"}, {"audit", "audit"},
	})

	s := openShop(t, c)
	go s.trade(t.Context())
	s.awaitHistory(t, 6)
	b.shoot(home, "healthy", pages(s.send(t, "orders", "order.paid", "c-1041", 1), ""))

	refund := s.breakAll(t)
	s.awaitHistory(t, 4)

	// The manual shows this page with its Replay button, which a job disables.
	b.shoot(home, "replayable", [][2]string{{"dead-letters", "dead-letters"}})
	job := s.slowReplay(t, "order.paid")
	b.shoot(home, "troubled", append(pages(refund, job.ID), [2]string{"team", "?last=15m&channel=pay*"}))

	channel, emitter := s.crowd(t)
	s.awaitHistory(t, 2)
	b.shoot(home, "crowded", [][2]string{
		{"overview", "?last=15m"},
		{"events", "events?state=pending&channel=" + channel},
		{"channel", "channel?last=15m&name=" + channel},
		{"emitter", "emitter?attempts=failed&channel=" + channel + "&name=" + emitter},
	})
	require.Empty(t, b.takeComplaints())
}

// TestScreenshotsOfManyEmitters is the part of "make screenshots" that has 25 channels, with 60 emitters on one of them.
func TestScreenshotsOfManyEmitters(t *testing.T) {
	if *screenshots == "" {
		systems.RunsWith(t, "screenshots")
	}
	b, c := startBrowser(t), startCluster(t)
	home := consoleOf(c.Nodes[1])
	b.logIn(home, rootToken)

	s := openShop(t, c)
	for i := range 21 {
		s.put(t, fmt.Sprint("site-", i), `"order":"none","emitters":[{"name":"archive","kind":"webhook","webhook":{"url":"URL/archive"}}]`)
	}

	// Each clinic gets its own results, and all notices. One more emitter is redirected, which parks its events.
	emitters := []string{`{"name":"registry","kind":"webhook","retry":{"max_attempts":1},"webhook":{"url":"URL/moved"}}`}
	for i := range 59 {
		emitters = append(emitters, fmt.Sprintf(
			`{"name":"clinic-%02d","kind":"webhook","types":["notice","result.%02[1]d"],"webhook":{"url":"URL/clinics/%02[1]d/results"}}`, i))
	}
	s.put(t, "results", `"order":"key","emitters":[`+strings.Join(emitters, ",")+"]")

	go s.trade(t.Context())
	result := s.send(t, "results", "result.07", "specimen-1", 1)
	notice := s.send(t, "results", "notice", "everyone", 1)
	s.awaitEmitter(t, "results", "registry", func(e apitype.Emitter) bool { return e.ParkedKeys == 2 })
	s.awaitHistory(t, 2)

	b.shoot(home, "many", [][2]string{
		{"overview", "?last=15m"},
		{"event", "event?channel=results&position=" + result.Position.String()},
		{"broadcast", "event?channel=results&position=" + notice.Position.String()},
		{"events", "events?channel=results"},
		{"find", "find?all=1&q=c-1001"},
		{"channel", "channel?last=15m&name=results"},
		{"emitter", "emitter?last=15m&channel=results&name=clinic-07"},
		{"parked", "dead-letters?state=parked"},
		{"new-channel", "channel"},
	})
	require.Empty(t, b.takeComplaints())
}

// crowd adds a channel with long names and errors, rejected requests and seven emitters that are down. It returns one of those.
func (s *shop) crowd(t *testing.T) (channel, emitter string) {
	channel = "marketplace-subscription-lifecycle-europe-west"
	var emitters []string
	for i := range 7 {
		emitter = fmt.Sprint("partner-revenue-reconciliation-service-", i)
		emitters = append(emitters, fmt.Sprintf(`{"name":%q,"kind":"webhook","webhook":{"url":"https://%[1]s.invalid"}}`, emitter))
	}
	s.put(t, channel, `"order":"none","emitters":[`+strings.Join(emitters, ",")+"]")

	s.send(t, channel, "com.example.customer.subscription.pending_update_expired", "customer-7f3a9c1e-52b4-4d08-a6f1", 30)
	for range 12 {
		_, err := s.api.Send(t.Context(), channel, []byte("[{}]"), batchType, client.SendOptions{})
		require.Error(t, err)
	}

	s.awaitEmitter(t, channel, emitter, func(e apitype.Emitter) bool { return e.State == apitype.EmitterDown })
	return channel, emitter
}

// trade sends events at a rate that rises and falls, until ctx ends. A failed request is only a dent in a curve.
func (s *shop) trade(ctx context.Context) {
	for i := 0.0; ctx.Err() == nil; i++ {
		send := func(channel, kind string, n float64) {
			_, _ = s.api.Send(ctx, channel, s.events(kind, fmt.Sprint("c-", 1000+int(i)%6), int(n*(1+0.3*math.Sin(i/5)))), batchType, client.SendOptions{})
		}
		send("orders", "order.created", 24)
		send("orders", "order.paid", 16)
		send("orders", "order.refunded", 3)
		send("payments", "payment.settled", 12)
		send("github", "push", 5)
		time.Sleep(time.Second)
	}
}

// awaitHistory waits until the charts have that many more points.
func (s *shop) awaitHistory(t *testing.T, more int) {
	from := time.Now()
	for ; more > 0; more-- {
		wait.For(t, "a point in the history", func() error {
			h, err := s.api.History(t.Context(), "", "", "15m")
			if n := len(h.Points); n > 0 && h.Points[n-1].At.After(from) {
				from = h.Points[n-1].At
				return nil
			}
			time.Sleep(time.Second)
			return fmt.Errorf("none yet: %w", err)
		})
	}
}

func (b *browser) shoot(home, state string, pages [][2]string) {
	wanted := regexp.MustCompile(*screenshots)
	for _, page := range pages {
		for _, look := range []struct {
			theme string
			width int64
		}{{"light", 1440}, {"dark", 1440}, {"light", 390}, {"dark", 390}} {
			name := fmt.Sprintf("%s-%s-%s-%d", state, page[0], look.theme, look.width)
			if !wanted.MatchString(name) {
				continue
			}
			b.theme(look.theme)
			b.resize(look.width, 760)
			b.open(home + page[1])
			size := eval[[]int64](b, "[document.documentElement.scrollWidth, document.documentElement.scrollHeight]")
			if size[0] > look.width {
				b.t.Errorf("%s is %d pixels wide", name, size[0])
			}
			b.resize(look.width, min(size[1], 2400))
			picture, err := chromedp.Run(b.ctx, chromedp.CaptureScreenshot())
			require.NoError(b.t, err)
			save(b.t, "../../bin/screenshots/"+name+".png", picture)
			if published[name] != "" {
				save(b.t, "../../docs/images/"+published[name]+".png", compressed(b.t, picture))
			}
		}
	}
}

func save(t *testing.T, path string, content []byte) {
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(t, os.WriteFile(path, content, 0o644))
}

// compressed returns a smaller file of the same picture.
func compressed(t *testing.T, picture []byte) []byte {
	decoded, err := png.Decode(bytes.NewReader(picture))
	require.NoError(t, err)
	var out bytes.Buffer
	require.NoError(t, (&png.Encoder{CompressionLevel: png.BestCompression}).Encode(&out, decoded))
	return out.Bytes()
}
