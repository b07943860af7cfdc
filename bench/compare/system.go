package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"time"

	"penstock/internal/testkit/launch"
	"penstock/internal/tool/load"
)

const (
	eventBytes  = 1024
	payloadSeed = 1
)

// system is a cluster of three server processes that is being measured.
type system interface {
	name() string
	start(dir string) error
	processes() []*launch.Process
	rows() []row
	// load sends the load of row r for the duration d.
	load(ctx context.Context, r row, d time.Duration) (sent, error)
	stop()
}

// row is one kind of load.
type row struct {
	name            string
	inFlight, batch int
	payload         string
	perSecond       float64 // events; 0 means as fast as the responses arrive. Only for Penstock.
	mode            string  // fastBatches, atomicBatches or connectionEach for NATS, throughFollower or byProducer for Penstock, or empty
}

func (r row) in(mode string) row {
	r.mode = mode
	return r
}

// payloads returns a function that cycles through the event data that Penstock gets in its requests of 100.
func (r row) payloads() (next func() []byte) {
	all := load.Payloads(load.Config{Payload: r.payload, Size: eventBytes, Batch: jsonBatches.batch, Seed: payloadSeed})
	i := -1
	return func() []byte {
		i++
		return all[i%len(all)]
	}
}

// sent is the client's view of a measurement.
type sent struct {
	events    int64 // acknowledged
	seconds   float64
	p50, p99  float64 // ms, for a request, batch or message
	clientCPU float64
}

// measured is one row of one round.
type measured struct {
	rate, megabytes, p50, p99 float64
	serverCPU, clientCPU      float64 // seconds per 100 000 events
	amplification             float64 // bytes written to the device per byte of payload
	peak                      float64 // MiB of the largest process
}

// key names a row of a system.
type key struct{ system, row string }

// compareIngest measures every row of every system, in rounds.
func compareIngest(ctx context.Context, o options) (string, error) {
	out, disk := map[key][]measured{}, map[string][]float64{}
	for round := range o.rounds {
		if err := measureDisk(o.dir, disk); err != nil {
			return "", err
		}
		list := systems(o)
		n := len(list)

		// Each round starts with a different system.
		for i := range list {
			s := list[(i+round)%n]
			if err := withCluster(o, s, func() error { return measureSystem(ctx, o, s, out) }); err != nil {
				return "", fmt.Errorf("%s: %w", s.name(), err)
			}
		}
	}
	return ingestTables(o, out, disk), nil
}

// startCluster starts a system in an empty directory. The function that it returns removes both.
func startCluster(o options, s system) (remove func(), err error) {
	dir, err := os.MkdirTemp(o.dir, "run")
	if err != nil {
		return nil, err
	}

	remove = func() {
		s.stop()
		os.RemoveAll(dir)
	}
	if err := s.start(dir); err != nil {
		remove()
		return nil, err
	}
	return remove, nil
}

// withCluster runs a system while use does.
func withCluster(o options, s system, use func() error) error {
	remove, err := startCluster(o, s)
	if err != nil {
		return err
	}
	defer remove()
	return use()
}

// warmUp runs a row's load briefly, to keep one-time costs out of the measurement: new files, connections, tables and the
// first use of memory.
func warmUp(ctx context.Context, o options, s system, r row) error {
	if _, err := s.load(ctx, r, o.warmUpTime()); err != nil {
		return fmt.Errorf("%s: warm up: %w", r.name, err)
	}
	return settle(o.dir)
}

func measureSystem(ctx context.Context, o options, s system, out map[key][]measured) error {
	for _, r := range s.rows() {
		m, err := measureWarm(ctx, o, s, r)
		if err != nil {
			return fmt.Errorf("%s: %w", r.name, err)
		}

		fmt.Fprintf(os.Stderr, "%-44s %-32s %9.0f/s p50 %7.2f ms, %6.2f CPU s per 100k\n", s.name(), r.name, m.rate, m.p50, m.serverCPU)
		k := key{s.name(), r.name}
		out[k] = append(out[k], m)
	}
	return nil
}

// settle waits until the disk is quiet, so that background work of one row does not slow down the next.
func settle(dir string) error {
	deadline := time.Now().Add(10 * time.Second)
	last := int64(-1)
	for time.Now().Before(deadline) {
		written, err := diskWritten(dir)
		if err != nil {
			return err
		}

		// Even idle servers write a little, such as terms and heartbeats.
		if last >= 0 && written-last < 1<<20 {
			return nil
		}

		last = written
		time.Sleep(400 * time.Millisecond)
	}
	return nil
}

func measureWarm(ctx context.Context, o options, s system, r row) (measured, error) {
	if err := warmUp(ctx, o, s, r); err != nil {
		return measured{}, err
	}
	return measureRow(ctx, o, s, r)
}

func measureRow(ctx context.Context, o options, s system, r row) (measured, error) {
	return undisturbed(o.host, func() (measured, error) { return measureOnce(ctx, o, s, r) })
}

func measureOnce(ctx context.Context, o options, s system, r row) (measured, error) {
	resetPeak(s.processes())
	before, err := usageOf(s.processes())
	if err != nil {
		return measured{}, err
	}
	onDisk, err := diskWritten(o.dir)
	if err != nil {
		return measured{}, err
	}

	c, err := s.load(ctx, r, o.duration())
	if err != nil {
		return measured{}, err
	}

	written, err := diskWritten(o.dir)
	if err != nil {
		return measured{}, err
	}
	after, err := usageOf(s.processes())
	if err != nil {
		return measured{}, err
	}

	n := float64(max(c.events, 1)) / 1e5
	return measured{
		rate:          float64(c.events) / c.seconds,
		megabytes:     float64(c.events*eventBytes) / c.seconds / 1e6,
		p50:           c.p50,
		p99:           c.p99,
		serverCPU:     (after.cpu - before.cpu) / n,
		clientCPU:     c.clientCPU / n,
		amplification: float64(written-onDisk) / float64(max(c.events*eventBytes, 1)),
		peak:          float64(after.peak) / (1 << 20),
	}, nil
}

func median(values []float64) float64 {
	s := slices.Sorted(slices.Values(values))
	n := len(s)
	return (s[(n-1)/2] + s[n/2]) / 2
}

func noise(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{1}).Read(b)
	return b
}
