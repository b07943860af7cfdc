package drill

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"

	"penstock/client/apitype"
)

// restoreBackup destroys all volumes, and rebuilds the cluster from a backup with undelivered events.
func (d *drill) restoreBackup(ctx context.Context) (string, error) {
	oldID, err := d.clusterID(ctx)
	if err != nil {
		return "", err
	}

	backup, err := d.takeBackup(ctx)
	if err != nil {
		return "", err
	}
	if err := d.restoreFirstNode(ctx, backup); err != nil {
		return "", err
	}

	newID, err := d.clusterID(ctx)
	if err != nil {
		return "", err
	}
	if newID == oldID {
		return "", unproven{errors.New("the old cluster is still running")}
	}

	if err := d.joinOtherNodes(ctx); err != nil {
		return "", err
	}

	evidence := fmt.Sprintf("all claims deleted; the new cluster resolved a backlog of %d events", d.producer.acknowledged)
	return evidence, d.deliverBacklog(ctx)
}

func (d *drill) clusterID(ctx context.Context) (id string, err error) {
	err = d.await(ctx, Nodes[0]+" to be ready", func(ctx context.Context) error {
		if err := d.nodes[Nodes[0]].Ready(ctx); err != nil {
			return err
		}
		status, err := d.nodes[Nodes[0]].Cluster(ctx)
		id = status.ClusterID
		return err
	})
	return id, err
}

func (d *drill) deliverBacklog(ctx context.Context) error {
	if err := d.awaitLedger(ctx, live, "a held cluster", func(row apitype.LedgerRow) bool { return row.Held }); err != nil {
		return err
	}

	err := d.await(ctx, "the cluster and the emitter to resume", func(ctx context.Context) error {
		if _, err := d.cluster.ResumeCluster(ctx, "drill"); err != nil {
			return err
		}
		return d.cluster.ResumeEmitter(ctx, Name, backlog, "drill")
	})
	if err != nil {
		return err
	}

	return d.awaitLedger(ctx, backlog, "the delivery of the backlog", d.producer.settled)
}

// takeBackup downloads a backup. It fits in memory, because the drill sends less than 100 KB a second.
func (d *drill) takeBackup(ctx context.Context) ([]byte, error) {
	var backup []byte
	encrypted := false
	err := d.await(ctx, "a backup", func(ctx context.Context) error {
		stream, err := d.cluster.Backup(ctx, "drill")
		if err != nil {
			return err
		}
		defer func() { _ = stream.Close() }()
		encrypted = stream.Encrypted
		backup, err = io.ReadAll(stream) // the restore verifies it
		return err
	})
	if encrypted {
		return nil, unproven{errors.New("the drill cannot restore an encrypted backup: remove backup.encrypt_to from its values")}
	}
	return backup, err
}

func (d *drill) restoreFirstNode(ctx context.Context, backup []byte) error {
	if err := d.platform.Maintenance(ctx, true); err != nil {
		return unproven{err}
	}
	if err := d.platform.Wipe(ctx, Nodes...); err != nil {
		return unproven{err}
	}

	err := d.await(ctx, "idle pods", func(ctx context.Context) error { return d.execOnAll(ctx, "version") })
	if err != nil {
		return err
	}

	if err := d.platform.Exec(ctx, Nodes[0], bytes.NewReader(backup), "restore", "--from", "-"); err != nil {
		return err
	}

	if err := d.platform.Maintenance(ctx, false); err != nil {
		return unproven{err}
	}
	if err := d.platform.Restart(ctx, Nodes...); err != nil {
		return unproven{err}
	}
	return nil
}

func (d *drill) joinOtherNodes(ctx context.Context) error {
	for _, id := range Nodes[1:] {
		err := d.await(ctx, id+" to become a voter", func(ctx context.Context) error {
			return d.nodes[Nodes[0]].SetMember(ctx, id, "voter")
		})
		if err != nil {
			return err
		}
	}
	return nil
}
