package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"penstock/internal/tool/load"
)

// shortestProducerRow is long enough for several segments of the log to end. A round trip takes twice as long while a node
// prepares the next segment, so a shorter row would depend on whether that happened during it.
const shortestProducerRow = 5 * time.Second

// steadyRequests leave the nodes some idle time, so they show whether a change makes requests wait.
var steadyRequests = row{inFlight: 64, batch: 1, payload: load.JSON, perSecond: 3000}

// ingestPair is a row of ingest, with the load that each side gets.
type ingestPair struct {
	name       string
	own, rival row // the rival's is empty if NATS has no such load
	length     time.Duration
}

func (s singleRun) ingestPairs(natsBatches row) []ingestPair {
	// On a shared connection, the client of NATS gathers its callers' writes, as our client library does. Single
	// requests are compared both with that and with callers that have a connection each, as HTTP callers do.
	shared := messageRow(64, load.JSON)
	return []ingestPair{
		{withProducer, manyRequests.in(byProducer), shared, max(s.duration(), shortestProducerRow)},
		{inBatches, jsonBatches, natsBatches, s.duration()},
		{oneInFlight, oneRequest, messageRow(1, load.JSON), s.duration()},
		{manyInFlight, manyRequests, shared, s.duration()},
		{manyConnected, manyRequests, shared.in(connectionEach), s.duration()},
		{atSteadyRate, steadyRequests, row{}, s.duration()},
	}
}

// ingestRound measures the rows of ingest on new clusters of Penstock and of NATS.
func (s singleRun) ingestRound(ctx context.Context, round int, r *results) error {
	if !slices.ContainsFunc(s.ingestPairs(row{}), func(p ingestPair) bool { return strings.Contains(p.name, s.only) }) {
		return nil
	}

	var builds []running
	for _, b := range s.builds(round) {
		c, err := s.startBuild(ctx, b)
		if err != nil {
			return err
		}
		defer c.close()

		if _, err := c.load(ctx, jsonBatches, steadyAfter); err != nil {
			return fmt.Errorf("warm up %s: %w", b.setup, err)
		}
		builds = append(builds, c)
	}

	nats := &natsSystem{always: true}
	remove, err := startCluster(s.options, nats)
	if err != nil {
		return err
	}
	defer remove()

	natsBatches, err := fasterBatches(ctx, nats)
	if err != nil {
		return fmt.Errorf("warm up %s: %w", theNATS, err)
	}

	for _, pair := range s.ingestPairs(natsBatches) {
		var contenders []contender
		for _, c := range builds {
			contenders = append(contenders, underLoad(ctx, c.setup, c, pair.own))
		}
		if pair.rival != (row{}) {
			contenders = append(contenders, underLoad(ctx, theNATS, nats, pair.rival))
		}

		if err := r.alternate(s.options, pair.name, pair.length, contenders); err != nil {
			return err
		}
	}
	return nil
}

func underLoad(ctx context.Context, setup string, s system, r row) contender {
	return contender{setup, s.processes(), func(d time.Duration) (sent, error) { return s.load(ctx, r, d) }}
}

// fasterBatches tries both kinds of batches that NATS has, which also warms its servers up.
func fasterBatches(ctx context.Context, nats *natsSystem) (best row, _ error) {
	var bestRate float64
	for _, mode := range []string{fastBatches, atomicBatches} {
		r := batchRow(mode, load.JSON)
		got, err := nats.load(ctx, r, steadyAfter/2)
		if err != nil {
			return row{}, err
		}

		if rate := float64(got.events) / got.seconds; rate > bestRate {
			best, bestRate = r, rate
		}
	}
	return best, nil
}

// deliveryRound measures the trip to a webhook. Penstock's emitter runs on a follower, as two in three do.
func (s singleRun) deliveryRound(ctx context.Context, round int, r *results) error {
	var steadily, atFullSpeed []contender
	for _, b := range s.builds(round) {
		c, err := s.startBuild(ctx, b)
		if err != nil {
			return err
		}
		defer c.close()

		_, path, err := s.ownedRoutes(ctx, c)
		if err != nil {
			return err
		}
		steadily = append(steadily, s.destination.contender(ctx, b.setup, steady, path))
		atFullSpeed = append(atFullSpeed, s.destination.contender(ctx, b.setup, flatOut, path))
	}

	if err := s.againstOutbox(ctx, r, flatOut, atFullSpeed); err != nil {
		return err
	}
	return s.againstOutbox(ctx, r, steady, steadily)
}

// againstOutbox lets an outbox on a new PostgreSQL server take turns with the other contenders.
func (s singleRun) againstOutbox(ctx context.Context, r *results, t traffic, others []contender) error {
	if !strings.Contains(toWebhook(t), s.only) {
		return nil
	}

	db, err := startPostgres(ctx, s.dir)
	if err != nil {
		return err
	}
	defer db.stop()

	if s.claims[t.name] == 0 {
		if s.claims[t.name], err = s.bestClaim(ctx, db, t); err != nil {
			return err
		}
	}
	worker, path, err := db.startWorker(ctx, s.destination.endpoint, s.claims[t.name], t.batch)
	if err != nil {
		return err
	}
	defer worker.Kill()

	// The worker is suspended between its turns, because its polling would take CPU time from the others.
	polling := s.destination.contender(ctx, theOutbox, t, path)
	outbox := polling
	outbox.run = func(d time.Duration) (sent, error) {
		if err := worker.Signal(syscall.SIGCONT); err != nil {
			return sent{}, db.withWorkerOutput(err)
		}
		got, err := polling.run(d)
		return got, db.withWorkerOutput(errors.Join(err, worker.Signal(syscall.SIGSTOP)))
	}

	// The outbox goes first, so that its warm-up ends with the worker suspended.
	return r.alternate(s.options, toWebhook(t), s.duration(), append([]contender{outbox}, others...))
}
