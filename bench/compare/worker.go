package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sync/errgroup"
)

// All systems send the same events with the same concurrency.
const (
	outboxSource     = "/bench"
	outboxType       = "bench"
	webhooksInFlight = 16
)

const (
	// claimers is the number of open transactions, so that one can send while the other commits.
	claimers = 2
	// idlePoll is the pause after an empty claim. NOTIFY would serialize the producers' commits.
	idlePoll = 2 * time.Millisecond
)

// outboxWorker drains the outbox table.
type outboxWorker struct {
	pool         *pgxpool.Pool
	webhook      sender
	claim, batch int // rows in one transaction, and in one webhook
}

// runWorker returns only after an error.
func runWorker(database string, to endpoint, claim, batch string) error {
	loops, ctx := errgroup.WithContext(context.Background())
	var w outboxWorker
	var errs [4]error
	w.claim, errs[0] = strconv.Atoi(claim)
	w.batch, errs[1] = strconv.Atoi(batch)
	// A plan made for the empty table would scan all dead rows in every claim.
	w.pool, errs[2] = pgxpool.New(ctx, database+"&enable_seqscan=off")
	w.webhook, errs[3] = newSender(to)
	if err := errors.Join(errs[:]...); err != nil {
		return err
	}

	for range claimers {
		loops.Go(func() error { return w.drain(ctx) })
	}
	return loops.Wait()
}

// drain commits each deletion only after the destination has responded, which makes delivery at-least-once.
func (w outboxWorker) drain(ctx context.Context) error {
	query := fmt.Sprintf(`DELETE FROM outbox WHERE id = ANY(ARRAY(SELECT id FROM outbox ORDER BY id LIMIT %d FOR UPDATE SKIP LOCKED))
		RETURNING id, created, data`, w.claim)
	for {
		var claimed []message
		err := pgx.BeginFunc(ctx, w.pool, func(tx pgx.Tx) (err error) {
			rows, _ := tx.Query(ctx, query) // CollectRows returns the error
			if claimed, err = pgx.CollectRows(rows, messageOf); err != nil {
				return err
			}
			return w.send(ctx, claimed)
		})
		if err != nil {
			return err
		}

		if len(claimed) == 0 {
			time.Sleep(idlePoll)
		}
	}
}

func messageOf(row pgx.CollectableRow) (m message, err error) {
	err = row.Scan(&m.ID, &m.Created, &m.Data)
	return m, err
}

func (w outboxWorker) send(ctx context.Context, claimed []message) error {
	var requests errgroup.Group
	requests.SetLimit(webhooksInFlight) // the sender's connections bound both claimers together
	for batch := range slices.Chunk(claimed, w.batch) {
		requests.Go(func() error { return w.webhook.post(ctx, batch...) })
	}
	return requests.Wait()
}
