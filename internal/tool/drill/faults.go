package drill

import (
	"context"
	"errors"
	"fmt"

	"penstock/client/apitype"
)

// deadLetterMount is the mount point of a node's dead-letter volume.
const deadLetterMount = "/var/lib/penstock-dlq"

func (d *drill) deletePod(ctx context.Context) (string, error) {
	before, after, load, err := d.disruptLeader(ctx, d.platform.Restart)
	if err != nil {
		return "", err
	}

	if after.VoterID != before.VoterID {
		// The node has healed, which would hide this defect until two pods restart together.
		return "", fmt.Errorf("%s came back without its data: the volume did not outlive the pod", before.ID)
	}
	if after.Incarnation == before.Incarnation {
		return "", unproven{fmt.Errorf("%s did not restart", before.ID)}
	}
	return fmt.Sprintf("leader %s came back with its data; %s", before.ID, load), nil
}

func (d *drill) deleteClaims(ctx context.Context) (string, error) {
	before, after, load, err := d.disruptLeader(ctx, d.platform.Wipe)
	if err != nil {
		return "", err
	}

	if after.VoterID == before.VoterID {
		return "", unproven{fmt.Errorf("%s still has its old data", before.ID)}
	}
	return fmt.Sprintf("leader %s came back empty and votes again; %s", before.ID, load), nil
}

// disruptLeader applies a fault to the leader under load, and waits until the cluster has recovered.
func (d *drill) disruptLeader(ctx context.Context, fault func(context.Context, ...string) error) (
	before, after apitype.Member, load string, err error,
) {
	// Send some events first, so that the fault puts acknowledged events at risk.
	if err := d.send(ctx, valid); err != nil {
		return before, after, "", err
	}

	err = d.await(ctx, "a leader", func(ctx context.Context) (err error) {
		for _, id := range Nodes {
			if before, err = d.voter(ctx, id); err != nil || before.Leader {
				return err
			}
		}
		return errors.New("no node leads")
	})
	if err != nil {
		return before, after, "", err
	}

	load, err = d.underLoad(ctx, func(ctx context.Context) error {
		if err := fault(ctx, before.ID); err != nil {
			return unproven{err}
		}
		return d.await(ctx, before.ID+" to return", func(ctx context.Context) (err error) {
			if err := d.healthy(ctx); err != nil {
				return err
			}
			after, err = d.voter(ctx, before.ID)
			return err
		})
	})
	return before, after, load, err
}

// fillVolumes fills the volumes of all nodes, because the emitter would move to any node that has space.
func (d *drill) fillVolumes(ctx context.Context) (string, error) {
	err := d.execOnAll(ctx, "drill", "fill", deadLetterMount)
	if err == nil {
		err = d.checkHeld(ctx)
	}

	// Free the space again, even after a failure.
	if freeErr := d.execOnAll(ctx, "drill", "fill", deadLetterMount, "--undo"); err == nil {
		err = freeErr
	}
	return fmt.Sprintf("%d invalid events stayed pending until there was space", requestEvents), err
}

func (d *drill) execOnAll(ctx context.Context, args ...string) error {
	for _, id := range Nodes {
		if err := d.platform.Exec(ctx, id, nil, args...); err != nil {
			return unproven{fmt.Errorf("%s: %w", id, err)}
		}
	}
	return nil
}

// checkHeld sends events that need the full volumes, and checks that they stay pending after a write has failed.
func (d *drill) checkHeld(ctx context.Context) error {
	if err := d.send(ctx, invalid); err != nil {
		return err
	}

	err := d.await(ctx, "a failed write of a dead letter", func(ctx context.Context) error {
		for _, id := range Nodes {
			if n, err := d.nodes[id].Metric(ctx, "penstock_dlq_write_failures_total"); err != nil || n > 0 {
				return err
			}
		}
		return errors.New("no node reports one")
	})
	if err != nil {
		return unproven{err}
	}

	return d.awaitLedger(ctx, live, "the invalid events to be pending", func(row apitype.LedgerRow) bool {
		return row.Pending == requestEvents && row.Sum() == d.producer.acknowledged
	})
}
