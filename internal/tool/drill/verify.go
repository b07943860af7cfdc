package drill

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"

	"penstock/client"
	"penstock/client/apitype"
)

// verify runs after each step. The ledger and the log of every node must match the producer's account.
func (d *drill) verify(ctx context.Context) error {
	if err := d.awaitHealthy(ctx); err != nil {
		return err
	}
	if err := d.awaitLedger(ctx, live, "all deliveries", d.producer.settled); err != nil {
		return err
	}

	for _, id := range Nodes {
		err := d.await(ctx, "all events on "+id, func(ctx context.Context) error { return d.readBack(ctx, id) })
		if err != nil {
			return err
		}
	}
	return nil
}

func (d *drill) awaitHealthy(ctx context.Context) error {
	return d.await(ctx, "three ready voters", d.healthy)
}

func (d *drill) healthy(ctx context.Context) error {
	for _, id := range Nodes {
		if err := d.nodes[id].Ready(ctx); err != nil {
			return fmt.Errorf("%s: %w", id, err)
		}
		if _, err := d.voter(ctx, id); err != nil {
			return err
		}
	}
	return nil
}

// voter returns a node's own view of its membership. It fails unless the node has its vote.
func (d *drill) voter(ctx context.Context, id string) (apitype.Member, error) {
	status, err := d.nodes[id].Cluster(ctx)
	if err != nil {
		return apitype.Member{}, fmt.Errorf("%s: %w", id, err)
	}

	for _, m := range status.Members {
		if m.ID == id && m.Suffrage == "voter" && m.Replacement == "" && !status.InDoubt {
			return m, nil
		}
	}
	return apitype.Member{}, fmt.Errorf("%s has no vote", id)
}

func (d *drill) awaitLedger(ctx context.Context, emitter, goal string, ok func(apitype.LedgerRow) bool) error {
	return d.await(ctx, goal, func(ctx context.Context) error {
		ledger, err := d.cluster.Ledger(ctx, Name)
		if err != nil {
			return err
		}
		d.ledger = &ledger

		if !slices.ContainsFunc(ledger.Emitters, func(r apitype.LedgerRow) bool { return r.Emitter == emitter && ok(r) }) {
			return fmt.Errorf("%d events were acknowledged, %d of them invalid, but the ledger has %+v",
				d.producer.acknowledged, d.producer.invalid, ledger.Emitters)
		}
		return nil
	})
}

// settled reports whether the row counts each valid event as delivered, each invalid one as poison, and no others.
func (p producer) settled(row apitype.LedgerRow) bool {
	return row.Accepted == p.acknowledged && row.Sum() == p.acknowledged &&
		row.Poison == p.invalid && row.Delivered == p.acknowledged-p.invalid
}

// readBack checks that a node's log has exactly the acknowledged events.
func (d *drill) readBack(ctx context.Context, id string) error {
	var read sequence
	for e, err := range d.nodes[id].Events(ctx, Name, client.TailOptions{}) {
		if err != nil {
			return err
		}
		if err := read.add(e); err != nil {
			return err
		}
	}

	if read.count != d.producer.acknowledged {
		return fmt.Errorf("the log has %d events, but %d were acknowledged", read.count, d.producer.acknowledged)
	}
	return nil
}

// sequence checks that a log has the producer's events in order, each once and unchanged.
type sequence struct{ count uint64 }

func (s *sequence) add(e client.TailEvent) error {
	if e.ID != strconv.FormatUint(s.count, 10) {
		return fmt.Errorf("position %v has event %s, want event %d", e.Position, e.ID, s.count)
	}
	if !bytes.Contains(e.Raw, []byte(strconv.Quote(payload(s.count)))) {
		return fmt.Errorf("the data of event %s has changed", e.ID)
	}
	s.count++
	return nil
}
