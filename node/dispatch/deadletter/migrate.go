package deadletter

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"time"

	"penstock/dlq"
	"penstock/fsm"
	"penstock/node/storage/logread"
)

// maxAdoptions is the most records that get their ids in one rewrite. It bounds the memory of a migration.
const maxAdoptions = 50_000

// migrateIDs gives the records with a clusterless id (fsm.ClusterlessLetterID) their present one. They would otherwise be pruned and
// rebuilt from the log, which doesn't have the destinations' responses. It succeeds once in a process, and is repeated until then.
func (k *VolumeKeeper) migrateIDs(ctx context.Context) {
	if k.migrated || k.unwritable || time.Now().Before(k.migrateAt) {
		return
	}

	var err error
	if k.holdsClusterlessIDs() {
		err = k.adoptRecords(ctx)
	}

	k.migrations.Note(ctx, err)
	k.migrated = err == nil
	k.migrateAt = time.Now().Add(rebuildInterval)
}

// awaitsMigration reports whether a record may yet be adopted, so that a prune must treat its id as its own.
func (k *VolumeKeeper) awaitsMigration(r *dlq.Record) bool {
	return !k.migrated && hasClusterlessID(r)
}

func hasClusterlessID(r *dlq.Record) bool {
	return r.ID == fsm.ClusterlessLetterID(r.EmitterRef, r.Position)
}

// holdsClusterlessIDs reports whether an open dead letter has a record under its clusterless id. It reads no file.
func (k *VolumeKeeper) holdsClusterlessIDs() bool {
	for d := range k.Machine.Letters(fsm.LetterQuery{}) {
		if k.Volume.Holds(fsm.ClusterlessLetterID(d.EmitterRef, d.Position)) {
			return true
		}
	}
	return false
}

// adoptRecords changes the id of each record that presentID accepts. It goes on after an error, and returns the first.
func (k *VolumeKeeper) adoptRecords(ctx context.Context) error {
	var failed error
	var adoptions []dlq.Change
	collect := func(r *dlq.Record) (export bool) {
		id, err := k.presentID(r)
		failed = cmp.Or(failed, err)
		if id != "" {
			adoptions = append(adoptions, dlq.Change{ID: r.ID, NewID: id})
		}

		if len(adoptions) == maxAdoptions {
			failed = cmp.Or(failed, k.adopt(ctx, adoptions))
			adoptions = nil
		}
		return false
	}

	if _, err := k.Volume.Export(ctx, io.Discard, collect); err != nil {
		return err
	}
	return cmp.Or(failed, k.adopt(ctx, adoptions))
}

// adopt changes the ids of records. A record that has one of the new ids already was rebuilt from the log, so it gives way.
func (k *VolumeKeeper) adopt(ctx context.Context, adoptions []dlq.Change) error {
	if len(adoptions) == 0 {
		return nil
	}

	rebuilt := make([]dlq.Change, len(adoptions))
	for i, a := range adoptions {
		rebuilt[i] = dlq.Change{ID: a.NewID, Resolved: true}
	}
	if err := k.Volume.Update(ctx, rebuilt); err != nil {
		return err
	}

	if err := k.Volume.Update(ctx, adoptions); err != nil {
		return err
	}
	k.Logger.Info("ids migrated in the dead-letter volume", "records", len(adoptions))
	return nil
}

// presentID returns the id of the open dead letter that a record with a clusterless id describes, or "" if there is none. Such an
// id names no history, so only the event in the log can prove that the record belongs to this one.
func (k *VolumeKeeper) presentID(r *dlq.Record) (string, error) {
	d, open := k.Machine.DeadLetterOf(r.EmitterRef, r.Seq)
	if !hasClusterlessID(r) || !open || d.Position != r.Position {
		return "", nil
	}

	logged, err := Load(k.Reader, &d)
	if errors.As(err, new(*logread.LostError)) {
		return "", nil
	}
	if err != nil {
		return "", err
	}

	// Compare the events as the volume stores them, which makes no difference between an empty value and none.
	stored, storedErr := (&dlq.Record{Event: r.Event}).AppendLine(nil)
	inLog, logErr := (&dlq.Record{Event: logged.Event}).AppendLine(nil)
	if err := errors.Join(storedErr, logErr); err != nil || !bytes.Equal(stored, inLog) {
		return "", err
	}
	return d.ID, nil
}
