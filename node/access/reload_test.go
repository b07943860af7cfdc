package access

import (
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func keyEntryFor(ref string) string {
	return "  - {name: worker, access_key: {id: WORKER01, secret: '" + ref + "'}, allow: ['worker:*']}\n"
}

// authorizerWithKey returns an Authorizer with one access key, and the paths of its token file and of the key's secret.
func authorizerWithKey(t *testing.T, secret string) (g *Authorizer, tokensPath, secretPath string) {
	t.Helper()
	secretPath = filepath.Join(t.TempDir(), "secret")
	require.NoError(t, os.WriteFile(secretPath, []byte(secret), 0o600))
	g, tokensPath = authorizerOf(t, keyEntryFor("${file:"+secretPath+"}"))
	return g, tokensPath, secretPath
}

func secretInForce(t *testing.T, g *Authorizer) (secret string) {
	t.Helper()
	_, err := g.IdentifyKey(httptest.NewRequest("POST", "/", nil), "WORKER01", func(s string) error {
		secret = s
		return nil
	})
	require.NoError(t, err)
	return secret
}

func TestRefreshNoticesAChangeOfOnlyASecret(t *testing.T) {
	g, _, path := authorizerWithKey(t, NewToken())
	fresh := NewToken()
	require.NoError(t, os.WriteFile(path, []byte(fresh), 0o600))

	changes, err := g.Refresh()
	require.NoError(t, err)
	require.Equal(t, []string{"~worker"}, changes)
	require.Equal(t, fresh, secretInForce(t, g))
}

func TestABadFileIsReportedOnceAndKeepsThePreviousTokensUntilItIsBack(t *testing.T) {
	mishaps := map[string]func(path string) error{
		"missing":   func(string) error { return nil },
		"empty":     func(path string) error { return os.WriteFile(path, nil, 0o600) },
		"pipe":      func(path string) error { return syscall.Mkfifo(path, 0o600) },
		"directory": func(path string) error { return os.Mkdir(path, 0o700) },
		"device":    func(path string) error { return os.Symlink("/dev/zero", path) },
		"link loop": func(path string) error { return os.Symlink(path, path) },
		"padded beyond the limit": func(path string) error {
			valid, err := os.ReadFile(path + ".good")
			if err != nil {
				return err
			}
			return os.WriteFile(path, append(valid, strings.Repeat("\n", maxFileBytes)...), 0o600)
		},
	}

	for name, mishap := range mishaps {
		for i, victim := range []string{"token file", "secret"} {
			t.Run(victim+"/"+name, func(t *testing.T) {
				secret := NewToken()
				g, tokensPath, secretPath := authorizerWithKey(t, secret)
				path := []string{tokensPath, secretPath}[i]
				require.NoError(t, os.Rename(path, path+".good"))
				require.NoError(t, mishap(path))

				_, err := g.Refresh()
				require.ErrorContains(t, err, path)
				_, err = g.Refresh()
				require.NoError(t, err, "the error is reported once")
				require.True(t, g.ReloadFailing())
				require.Equal(t, secret, secretInForce(t, g))

				// The file comes back unchanged, behind a link.
				require.NoError(t, os.RemoveAll(path))
				require.NoError(t, os.Symlink(path+".good", path))
				_, err = g.Refresh()
				require.NoError(t, err)
				require.False(t, g.ReloadFailing())
			})
		}
	}
}

func TestRefreshFollowsTheSecretsOfATokenFileInAVariable(t *testing.T) {
	path := filepath.Join(t.TempDir(), "secret")
	require.NoError(t, os.WriteFile(path, []byte(NewToken()), 0o600))
	environ := map[string]string{"TOKENS": "tokens:\n" + keyEntryFor("${file:"+path+"}")}
	g, err := Open(Config{Tokens: "${env:TOKENS}", Getenv: func(name string) string { return environ[name] }})
	require.NoError(t, err)

	table := g.table.Load()
	_, err = g.Refresh()
	require.NoError(t, err)
	require.Same(t, table, g.table.Load(), "unchanged inputs are not parsed again")

	fresh := NewToken()
	require.NoError(t, os.WriteFile(path, []byte(fresh), 0o600))
	_, err = g.Refresh()
	require.NoError(t, err)
	require.Equal(t, fresh, secretInForce(t, g))
}
