package api

import (
	"context"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm"
	"penstock/node/access"
	"penstock/node/audit"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/archive"
)

type fixedBackup struct{}

func (fixedBackup) Take(ctx context.Context, _ backup.Trigger, to backup.Destination) error {
	return to(ctx, archive.Header{}, func(w io.Writer) error {
		_, err := io.WriteString(w, "all payloads")
		return err
	})
}

func TestBackupNeedsTheConsumerRoleOnEveryChannel(t *testing.T) {
	s, _, _ := guarded(t)
	for rules, want := range map[string]int{
		`allow: [admin, "consumer:*"]`:                             200,
		`allow: [operator, "consumer:*"]`:                          403,
		`allow: [admin, "consumer:orders"]`:                        403,
		`allow: [admin, "consumer:*"], deny: ["consumer:payroll"]`: 403,
	} {
		token, path := access.NewToken(), filepath.Join(t.TempDir(), "tokens.yaml")
		hash, err := access.Hash(token)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(path, []byte(`tokens: [{name: ada, hash: "`+hash+`", `+rules+`}]`), 0o600))
		authorizer, err := access.Open(access.Config{Tokens: "${file:" + path + "}"})
		require.NoError(t, err)
		s.rewire(func(d *Deps) { d.Access = authorizer })

		require.Equal(t, want, s.call("POST", "/v1/cluster/backup", "", "Authorization: Bearer "+token).code, rules)
		require.NotEqual(t, 200, s.call("POST", "/v1/cluster/backup?channel=orders", "", "Authorization: Bearer "+token).code, rules)
	}
}

type failingTrail struct{ Auditor }

func (failingTrail) DoLong(context.Context, audit.Action, func() (string, string)) error {
	return audit.ErrNoIntent
}

func TestBackupSendsNothingWithoutAnAuditRecord(t *testing.T) {
	s, tokens, _ := guarded(t)
	s.rewire(func(d *Deps) { d.Audit = failingTrail{} })
	a := s.call("POST", "/v1/cluster/backup", "", "Authorization: Bearer "+tokens["all"])
	require.GreaterOrEqual(t, a.code, 500)
	require.NotContains(t, string(a.body), "all payloads")
}

type cutBackup struct{}

func (cutBackup) Take(ctx context.Context, _ backup.Trigger, to backup.Destination) error {
	return to(ctx, archive.Header{}, func(io.Writer) error { return io.ErrClosedPipe })
}

// resultTrail keeps the result of the last long action.
type resultTrail struct {
	Auditor
	result string
}

func (tr *resultTrail) DoLong(_ context.Context, _ audit.Action, do func() (string, string)) error {
	tr.result, _ = do()
	return nil
}

func TestOnlyACompleteDownloadOfABackupIsAuditedAsASuccess(t *testing.T) {
	s, tokens, _ := guarded(t)
	trail := new(resultTrail)
	s.rewire(func(d *Deps) { d.Audit = trail })
	download := func() { s.call("POST", "/v1/cluster/backup", "", "Authorization: Bearer "+tokens["all"]) }

	download()
	require.Equal(t, fsm.AuditSuccess, trail.result)

	s.rewire(func(d *Deps) { d.Backups = cutBackup{} })
	require.PanicsWithValue(t, http.ErrAbortHandler, download)
	require.Equal(t, fsm.AuditFailure, trail.result)
}
