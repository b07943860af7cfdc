package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"time"
)

// handicap makes a cluster on one machine as slow as one on several. The zero value is none.
type handicap struct {
	prefix           string        // of its figures' names
	roundTrip, fsync time.Duration // added between the nodes, and to each fdatasync
}

var handicaps = []handicap{
	{prefix: "1 ms apart, ", roundTrip: time.Millisecond},
	{prefix: "10 ms apart, ", roundTrip: 10 * time.Millisecond},
	{prefix: "fsync of 5 ms, ", fsync: 5 * time.Millisecond},
}

// compareSlow measures ingest with each handicap.
func compareSlow(ctx context.Context, o options) (string, error) {
	var r results
	var drawn []string
	for _, h := range handicaps {
		err := r.inRounds(o, []turn{
			{thisBuild, func(n note) error { return measureSlow(ctx, o, &penstock{binary: o.binary, handicap: h}, n) }},
			{physics, func(n note) error { return noteLimits(o.dir, h, n) }},
		})
		if err != nil {
			return "", err
		}
		drawn = append(drawn, h.prefix+oneInFlight+latency, h.prefix+manyInFlight+perSecond)
	}

	text := roundsCaption(o) + r.table(physics)
	return text, drawChart(o.doc, "slow", &r, []string{thisBuild, physics}, drawn...)
}

func measureSlow(ctx context.Context, o options, p *penstock, n note) error {
	return withCluster(o, p, func() error {
		if err := warmUp(ctx, o, p, manyRequests); err != nil {
			return err
		}

		for _, r := range ingestRows {
			m, err := measureRow(ctx, o, p, r.row)
			if err != nil {
				return err
			}
			n.load(p.handicap.prefix+r.name, m)
		}
		return nil
	})
}

// wrap returns a program that runs binary with the handicap's fsync. strace stops the process only for that call.
func (h handicap) wrap(dir, binary string) (string, error) {
	if h.fsync == 0 {
		return binary, nil
	}

	path := filepath.Join(dir, "slow-disk")
	const script = "#!/bin/sh\nexec strace -D -f --seccomp-bpf -o /dev/null -e trace=fdatasync -e inject=fdatasync:delay_exit=%d %q \"$@\"\n"
	return path, os.WriteFile(path, fmt.Appendf(nil, script, h.fsync.Microseconds(), binary), 0o755)
}

// noteLimits records what no durable system can beat here. A request takes one fsync and one round trip between the
// nodes. And the disk must write three copies, so only compression gets beyond a third of its bandwidth.
func noteLimits(dir string, h handicap, n note) error {
	const each, large = 200 * time.Millisecond, 256 << 10
	syncs, err := syncRate(dir, 4<<10, 1, each)
	if err != nil {
		return err
	}
	largeSyncs, err := syncRate(dir, large, 3, each)
	if err != nil {
		return err
	}
	trip, err := roundTripTime(h.roundTrip, each)
	commit := 1/syncs + h.fsync.Seconds() + trip.Seconds()

	limit := func(name string, r row) {
		n(h.prefix+name+latency, 1000*commit)
		n(h.prefix+name+perSecond, min(float64(r.inFlight*r.batch)/commit, largeSyncs*large/eventBytes/3))
	}
	for _, r := range ingestRows {
		limit(r.name, r.row)
	}

	if h == (handicap{}) {
		limit(withProducer, manyRequests)
		limit(toWebhook(flatOut), row{inFlight: flatOut.producers, batch: 1})
		for _, figure := range []string{toWebhook(steady) + latency, ownerLeads, ownerFollows, followerTail} {
			n(figure, 1000*commit)
		}
		n(followerRead, 1000*trip.Seconds())
	}
	return err
}

// roundTripTime measures an echo on loopback, through the same proxy as the nodes use.
func roundTripTime(added, length time.Duration) (time.Duration, error) {
	echo, err := serveEach(func(c net.Conn) { _, _ = io.Copy(c, c) })
	if err != nil {
		return 0, err
	}
	defer echo.Close()

	if added > 0 {
		if echo, err = delayTo(echo.Addr().String(), added); err != nil {
			return 0, err
		}
		defer echo.Close()
	}

	c, err := net.Dial("tcp", echo.Addr().String())
	if err != nil {
		return 0, err
	}
	defer c.Close()

	began := time.Now()
	trips := 0
	b := []byte{0}
	for ; err == nil && time.Since(began) < length; trips++ {
		if _, err = c.Write(b); err == nil {
			_, err = c.Read(b)
		}
	}
	return time.Since(began) / time.Duration(trips), err
}
