package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/archive"
	"penstock/node/storage/backup/chain"
	"penstock/node/storage/backup/encryption"
)

// backupAPI takes backups.
type backupAPI struct {
	*backend
	backups     Backups
	destination string
	recipients  encryption.Recipients
}

// Backups takes backups. See backup.Source.
type Backups interface {
	Take(ctx context.Context, trigger backup.Trigger, to backup.Destination) error
}

var (
	errStopping     = errors.New("the node is stopping")
	errDownloadLeft = errors.New("the download was cancelled, or its connection was lost")
)

// backup streams a backup. Its audit record begins before the first byte is sent, because even a partial backup reveals
// data. The record is a success only once the last byte is sent, because the status takes it for proof of a backup.
// A node with backup.encrypt_to encrypts it, because its operator expects that of every backup.
func (a backupAPI) backup(w http.ResponseWriter, r *http.Request) {
	action := actionOf(r, "cluster.backup", r.URL.Query().Get("reason"), a.nodeID)
	prob := checkReason(action.Reason, maxReason)
	if prob != nil {
		prob.write(w)
		return
	}

	ctx, cancel := a.untilDrain(r.Context())
	defer cancel(nil)

	started := false
	err := a.backups.Take(ctx, backup.Requested, func(ctx context.Context, h archive.Header, write func(io.Writer) error) error {
		auditCtx, cancel := a.requestContext(r)
		defer cancel()

		var sendErr error
		auditErr := a.auditor.DoLong(auditCtx, action, func() (result, detail string) {
			started = true
			sendErr = a.sendBackup(ctx, w, h, write)

			contents := fmt.Sprintf("index %d, state hash %s", h.Index, h.StateHash)
			if sendErr != nil {
				return fsm.AuditFailure, fmt.Sprintf("download cut off: %s: %v", contents, sendErr)
			}
			return fsm.AuditSuccess, "download complete: " + contents
		})
		if auditErr != nil {
			prob = a.actionProblem(auditErr)
			return auditErr
		}
		return sendErr
	})

	switch {
	case err == nil:
	case started:
		// Abort the connection, so that the client sees that the backup is incomplete.
		panic(http.ErrAbortHandler)
	case prob != nil:
		prob.write(w)
	default: // 503 makes the client try the next node
		newProblem(http.StatusServiceUnavailable, apitype.KindNotReady, "cannot take a backup", err.Error()).notCommitted().write(w)
	}
}

// sendBackup writes the response, and returns nil only if the connection has taken all of it.
func (a backupAPI) sendBackup(ctx context.Context, w http.ResponseWriter, h archive.Header, write func(io.Writer) error) error {
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Content-Disposition", fmt.Sprintf("attachment; filename=%q", backup.FileName(h)+a.recipients.Extension()))
	w.Header().Set("Cache-Control", "no-store")

	defer interruptWrites(ctx, w)()
	err := a.recipients.Write(w, write)
	if err == nil {
		err = http.NewResponseController(w).Flush()
	}
	if err == nil {
		return nil
	}

	// The node gives a cause when it aborts a backup, so a plain cancellation comes from the client.
	cause := context.Cause(ctx)
	if errors.Is(cause, context.Canceled) {
		return errDownloadLeft
	}
	return cmp.Or(cause, err)
}

// startBackup requests a full backup to the bucket. It only writes an audit record, which the leader takes as the request.
func (a backupAPI) startBackup(r *http.Request, in body[apitype.ReasonRequest]) (apitype.BackupStarted, *problem) {
	ctx, cancel := a.changeContext(r)
	defer cancel()

	req, prob := in.decode()
	action := actionOf(r, chain.StartAction, req.Reason)
	if prob := cmp.Or(prob, checkReason(req.Reason, maxActionReason)); prob != nil {
		return apitype.BackupStarted{}, a.reject(ctx, action, prob)
	}
	if a.destination == "" {
		prob := newProblem(http.StatusConflict, apitype.KindConflict, "no backup started", "this node has no backup.s3.bucket")
		return apitype.BackupStarted{}, a.reject(ctx, action, prob)
	}

	if prob := a.audited(ctx, action, "to "+a.destination, func() *problem { return nil }); prob != nil {
		return apitype.BackupStarted{}, prob
	}
	return apitype.BackupStarted{Destination: a.destination}, nil
}

// untilDrain returns a context that ends when the node begins to stop.
func (a *backend) untilDrain(parent context.Context) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	go func() {
		select {
		case <-a.drain.begun.Done():
			cancel(errStopping)
		case <-ctx.Done():
		}
	}()
	return ctx, cancel
}

// interruptWrites makes a blocked write to w fail when ctx ends. It does not touch w after stop has returned.
func interruptWrites(ctx context.Context, w http.ResponseWriter) (stop func()) {
	done := make(chan struct{})
	prevent := context.AfterFunc(ctx, func() {
		defer close(done)
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now()) // fails only without a connection
	})
	return func() {
		if !prevent() {
			<-done
		}
	}
}
