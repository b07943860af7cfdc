package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/node/access"
	"penstock/node/access/tokenfile"
)

// tokenCLI returns a function that runs a token command in an empty directory.
func tokenCLI(t *testing.T) func(want int, line string) string {
	t.Chdir(t.TempDir())
	return func(want int, line string) string {
		t.Helper()
		code, out, errs := cli(t, nil, "", strings.Fields("token "+line)...)
		require.Equal(t, want, code, errs)
		return out + errs
	}
}

func currentTokens(t *testing.T) *tokenfile.File {
	f, err := readTokenFile("tokens.yaml")
	require.NoError(t, err)
	return f
}

func TestRotateAddsATokenWithTheSameNameAndRights(t *testing.T) {
	run := tokenCLI(t)
	run(0, "new shop --allow producer:* --deny producer:pay --quota-events 5 --quota-bytes 1MiB --write 1 --add tokens.yaml")
	run(0, "new erp --allow viewer --write erp --add tokens.yaml")
	require.NoError(t, os.WriteFile("tokens.yaml", append([]byte("# ask Ada first\n"), currentTokens(t).Text...), 0o600))

	run(0, "rotate shop -f tokens.yaml --write 2 --overlap 1h --expires 2160h")
	f := currentTokens(t)
	require.Contains(t, string(f.Text), "# ask Ada first\n")
	require.WithinDuration(t, time.Now().Add(time.Hour), f.Tokens[0].ExpiresAt, 10*time.Minute)
	require.Zero(t, f.Tokens[1].ExpiresAt)
	require.WithinDuration(t, time.Now().Add(2160*time.Hour), f.Tokens[2].ExpiresAt, 10*time.Minute)
	token, err := os.ReadFile("2")
	require.NoError(t, err)
	want := f.Entries[0]
	want.Hash, err = access.Hash(strings.TrimSpace(string(token)))
	require.NoError(t, err)
	want.Expires = f.Entries[2].Expires
	require.Equal(t, want, f.Entries[2])

	require.Contains(t, run(exitUsage, "rotate shop -f tokens.yaml --write 3"), "--expires is required")
	require.Contains(t, run(exitUsage, "rotate shop -f tokens.yaml --write 3 --expires 2001-01-01"), "in the future")
	require.Contains(t, run(exitFailed, "rotate shop -f tokens.yaml --write 2 --expires never"), "exists")
	require.Equal(t, f.Text, currentTokens(t).Text)
	require.NoFileExists(t, "3")

	run(0, "rotate shop -f tokens.yaml --write 3 --expires 24h")
	tokens := currentTokens(t).Tokens
	require.Equal(t, f.Tokens[0], tokens[0], "an overlap never extends a token")
	require.True(t, tokens[2].ExpiresAt.Before(tokens[3].ExpiresAt), "the old token does not outlive the new one")

	run(exitUsage, "revoke shop -f tokens.yaml --id=")
	run(0, "revoke shop -f tokens.yaml --id "+tokens[2].ID)
	require.Len(t, currentTokens(t).Tokens, 3)
	run(0, "revoke shop -f tokens.yaml")
	require.Len(t, currentTokens(t).Tokens, 1)
}

func TestRotateReplacesAnExpiredAccessKey(t *testing.T) {
	run := tokenCLI(t)
	require.NoError(t, os.WriteFile("tokens.yaml",
		[]byte(`tokens: [{name: mailer, access_key: {id: MAILER01, secret: "${env:OLD}"}, allow: ["worker:*"], expires: 2001-01-01}]`), 0o600))
	require.Contains(t, run(exitUsage, "rotate mailer -f tokens.yaml --write key --expires never --secret-ref ${env:OLD}"), "a place of its own")
	out := run(0, "rotate mailer -f tokens.yaml --write key --expires never --secret-ref ${env:NEW}")
	entries := currentTokens(t).Entries
	require.Len(t, entries, 1)
	require.Contains(t, out, "the access key id is "+entries[0].AccessKey.ID)
	require.Equal(t, "${env:NEW}", entries[0].AccessKey.Secret)
}

func TestRotateRefersToALocalFileOnlyBesideTheOldSecret(t *testing.T) {
	run := tokenCLI(t)
	run(0, "new remote --access-key --allow worker:* --write remote-1 --add tokens.yaml --secret-ref ${file:/etc/penstock/keys/remote-1}")
	require.Contains(t, run(exitUsage, "rotate remote -f tokens.yaml --write remote-2"), "--secret-ref is required")
	require.NoFileExists(t, "remote-2")

	run(0, "new local --access-key --allow worker:* --write local-1 --add tokens.yaml")
	run(0, "rotate local -f tokens.yaml --write local-2")
	path, err := filepath.Abs("local-2")
	require.NoError(t, err)
	require.Equal(t, "${file:"+path+"}", currentTokens(t).Entries[2].AccessKey.Secret)
}

func TestTokenNewAndTokenListHaveTheSameFields(t *testing.T) {
	out := tokenCLI(t)(0, "new shop --allow viewer --quota-events 5 --quota-bytes 1KiB --expires 2200-01-31 -o json")
	var got apitype.Token
	require.NoError(t, json.NewDecoder(strings.NewReader(out)).Decode(&got))
	require.EqualValues(t, 5, got.QuotaEvents)
	require.EqualValues(t, 1024, got.QuotaBytes)
	require.Equal(t, 2200, got.ExpiresAt.Year())
}

func TestTokenListSaysWhatItMayHaveMissed(t *testing.T) {
	f := newFake(t, map[string]string{"GET /v1/tokens": `{"complete_since":"2001-01-01T00:00:00Z","silent":["n3"],"tokens":[
		{"name":"shop","id":"0a","allow":["viewer"],"expires_at":"2001-01-02T00:00:00Z","last_used_at":"2001-01-01T10:00:00Z"},
		{"name":"shop","id":"0b","allow":["viewer"],"missing_on":["n2"]}]}`})
	code, out, errs := cli(t, f, "", "token", "list")
	require.Zero(t, code, errs)
	require.Regexp(t, `shop +0a +expired .* ago +.* ago +viewer.*\nshop +0b +never +not seen .*\n\nA use before 2001-01-01T00:00:00Z may be missing`, out)
	require.Contains(t, errs, "the uses at n3 are missing")
	require.Contains(t, errs, "the token file of n2 lacks the token shop (0b)")
}
