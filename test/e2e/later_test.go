package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"regexp"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// timedData is the data of an event with a time of its own.
type timedData struct {
	N  int       `json:"n"`
	At time.Time `json:"at"`
}

// reminders is a channel with a deliver_at, and its receiver. That notes by its own clock how late each event is.
type reminders struct {
	*group
	c    *client.Client
	sent int

	mu       sync.Mutex
	late     map[int]time.Duration // of each first arrival
	earliest time.Duration         // the least lateness of any attempt
	attempts int
}

func startReminders(t *testing.T, opts options) *reminders {
	r := &reminders{group: startGroup(t, opts), late: map[int]time.Duration{}, earliest: time.Hour}
	r.c = r.client()
	listener, err := net.Listen("tcp", launch.FreeAddr(t))
	require.NoError(t, err)
	server := &http.Server{Handler: r}
	go server.Serve(listener)
	t.Cleanup(func() { _ = server.Close() })
	hook := fmt.Sprintf(`{"name":"w","kind":"webhook","deliver_at":"data.at","webhook":{"url":"http://%s/","mode":"plain"}}`, listener.Addr())
	wait.For(t, "the channel", func() error {
		_, err := r.c.PutChannel(t.Context(), "later", channelSpec("later", "", hook), client.PutOptions{})
		return err
	})
	return r
}

func (r *reminders) ServeHTTP(_ http.ResponseWriter, req *http.Request) {
	now := time.Now()
	var data timedData
	if json.NewDecoder(req.Body).Decode(&data) != nil { // its sender was killed
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.attempts++
	r.earliest = min(r.earliest, now.Sub(data.At))
	if _, seen := r.late[data.N]; !seen {
		r.late[data.N] = now.Sub(data.At)
	}
}

// send commits n events with random times in a span, 100 in a request.
func (r *reminders) send(n int, from time.Time, span time.Duration) {
	for end := r.sent + n; r.sent < end; {
		var events [][]byte
		for ; len(events) < 100 && r.sent < end; r.sent++ {
			data, err := json.Marshal(timedData{r.sent, from.Add(rand.N(span + 1))})
			require.NoError(r.t, err)
			events = append(events, fmt.Appendf(nil, `{"specversion":"1.0","source":"/test","type":"t","id":"%d","data":%s}`, r.sent, data))
		}
		sendByID(r.t, r.c, "later", fmt.Appendf(nil, "[%s]", bytes.Join(events, []byte(","))))
	}
}

func (r *reminders) arrived() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.late)
}

func (r *reminders) await(n int, within time.Duration) {
	wait.Within(r.t, within, "the events", func() error {
		if have := r.arrived(); have < n {
			return fmt.Errorf("%d of %d have arrived", have, n)
		}
		return nil
	})
}

func (r *reminders) awaitDelayed(n int) {
	wait.Within(r.t, 10*time.Minute, "the owner has read the events", func() error {
		e, err := r.c.Emitter(r.t.Context(), "later", "w")
		if err == nil && e.Delayed != uint64(n) {
			err = fmt.Errorf("%d of %d are delayed", e.Delayed, n)
		}
		return err
	})
}

func (r *reminders) owner() (owner *process) {
	wait.For(r.t, "an owner", func() error {
		l, err := r.c.Ledger(r.t.Context(), "later")
		if err != nil || l.Emitters[0].Owner == "" {
			return fmt.Errorf("there is none: %v", err)
		}
		owner = r.byID(l.Emitters[0].Owner)
		return nil
	})
	return owner
}

func (r *reminders) crash(p *process) {
	p.Kill()
	p.Start()
	p.WaitReady()
}

// report returns the lateness that 99 % of the events stay within, and requires that no attempt was early by more than allowed.
func (r *reminders) report(allowed time.Duration) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	var all []time.Duration
	for _, late := range r.late {
		all = append(all, late)
	}
	slices.Sort(all)
	r.t.Logf("%d events in %d attempts, late by: least %v, median %v, 99 %% %v, most %v",
		len(all), r.attempts, r.earliest, all[len(all)/2], all[len(all)*99/100], all[len(all)-1])
	require.GreaterOrEqual(r.t, r.earliest, -allowed, "an attempt was early")
	return all[len(all)*99/100]
}

func TestNoDelayedEventIsEarlyOrLostWhileTheLeaderAndTheOwnerAreKilled(t *testing.T) {
	systems.Only(t)
	t.Parallel()

	// The owner waits for the wall clock, which is the receiver's too. But an event whose time precedes its commit is not delayed,
	// and the short form may commit that late on a busy machine, while the cluster's time is ahead.
	events, span, allowed := 500, 10*time.Second, 250*time.Millisecond
	if systems.Full() {
		events, span, allowed = 10_000, 40*time.Second, 0
	}

	r := startReminders(t, options{Size: 3})
	from := time.Now().Add(span / 4)
	r.send(events, from, span)

	r.await(events/5, 2*time.Minute)
	r.crash(r.leader())
	r.await(events/2, 2*time.Minute)
	r.crash(r.owner())

	r.await(events, 2*time.Minute)
	r.report(allowed)
}

func TestDelayedEventsAreLessThanASecondLate(t *testing.T) {
	if !systems.Full() {
		systems.RunsWith(t, "soak")
	}
	r := startReminders(t, options{Size: 3})
	r.send(10_000, time.Now().Add(10*time.Second), 30*time.Second)
	r.await(10_000, 2*time.Minute)
	require.Less(t, r.report(0), time.Second)
}

// It prints its figures, and does not judge them. The usual rate is that of a backlog whose times have passed.
func TestAMillionDelayedEventsOutliveAKillAndFallDueWithinAMinute(t *testing.T) {
	if !systems.Full() {
		systems.RunsWith(t, "soak")
	}
	const million, backlog, lead = 1_000_000, 100_000, 4 * time.Minute
	r := startReminders(t, options{Size: 1, Single: true})
	node := r.nodes[0]
	require.NoError(t, r.c.PauseEmitter(t.Context(), "later", "w", ""))
	r.send(backlog, time.Now(), 0)
	require.NoError(t, r.c.ResumeEmitter(t.Context(), "later", "w", ""))
	r.measure("a backlog without delays", backlog)

	t.Logf("before: %s", memoryOf(node))
	from := time.Now().Add(lead)
	r.send(million, from, time.Minute)
	r.awaitDelayed(million)
	t.Logf("with a million delayed events: %s", memoryOf(node))

	killed := time.Now()
	r.crash(node)
	r.send(1, killed, 0)
	r.await(backlog+1, 10*time.Minute)
	t.Logf("a new event arrived %v after the kill, at %v of CPU: %s", time.Since(killed).Round(100*time.Millisecond), cpuOf(node), memoryOf(node))

	require.True(t, time.Now().Before(from), "this machine needs a longer lead")
	time.Sleep(time.Until(from))
	r.measure("a million that fall due within a minute", million)
	r.report(0)
	require.Equal(t, r.sent, r.attempts, "an event arrived twice")
}

// measure waits for n further events.
func (r *reminders) measure(what string, n int) {
	began, cpu := time.Now(), cpuOf(r.nodes[0])
	r.await(r.sent, 30*time.Minute)
	r.t.Logf("%s: %.0f events a second, %v of CPU for each", what, float64(n)/time.Since(began).Seconds(), (cpuOf(r.nodes[0])-cpu)/time.Duration(n))
}

func memoryOf(p *process) string {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Pid()))
	require.NoError(p.g.t, err)
	return string(bytes.Join(bytes.Fields(regexp.MustCompile(`RssAnon:.*`).Find(status)), []byte(" ")))
}

func cpuOf(p *process) time.Duration {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", p.Pid()))
	require.NoError(p.g.t, err)
	var user, system time.Duration
	_, err = fmt.Sscan(string(bytes.Join(bytes.Fields(stat)[13:15], []byte(" "))), &user, &system)
	require.NoError(p.g.t, err)
	return (user + system) * 10 * time.Millisecond
}
