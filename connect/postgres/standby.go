package postgres

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5/pgconn"
)

const (
	// sendWarnings overrides a setting that would hide the warning about a cancelled wait.
	sendWarnings = `SET LOCAL client_min_messages = warning`

	// waitRoutine is the server's function that waits for a synchronous standby. It identifies the warning about a cancelled
	// wait, which has no SQLSTATE of its own.
	waitRoutine = "SyncRepWaitForLSN"

	// waitCancelled is a key in the custom data of a connection that has received that warning.
	waitCancelled = "wait cancelled"
)

var errNotReplicated = errors.New("the commit's wait for the synchronous standby was cancelled, so only the primary may have the events")

// noteCancelledWait is the notice handler of every connection.
func noteCancelledWait(conn *pgconn.PgConn, notice *pgconn.Notice) {
	if notice.Routine == waitRoutine {
		conn.CustomData()[waitCancelled] = true
	}
}

// commitReplicated commits a transaction that queueBegin has begun. It fails if someone cancels the wait for a synchronous
// standby, although the server then keeps the transaction and reports a success with a warning.
func commitReplicated(ctx context.Context, conn *pgconn.PgConn) error {
	delete(conn.CustomData(), waitCancelled)
	if err := conn.Exec(ctx, "commit").Close(); err != nil {
		return err
	}

	if _, cancelled := conn.CustomData()[waitCancelled]; cancelled {
		return errNotReplicated
	}
	return nil
}
