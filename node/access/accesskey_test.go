package access

import (
	"errors"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
)

// withKey opens a table of one worker. The variable SECRET holds secret.
func withKey(credential, secret string) (*Authorizer, error) {
	env := map[string]string{"TOKENS": `tokens: [{name: mailer, allow: ["worker:orders"], ` + credential + `}]`, "SECRET": secret}
	return Open(Config{Tokens: "${env:TOKENS}", Getenv: func(name string) string { return env[name] }})
}

const mailerKey = `access_key: {id: MAILER01, secret: "${env:SECRET}"}`

func TestOnlyAValidSignatureOfAKnownKeyAuthenticates(t *testing.T) {
	secret, errForged := NewToken(), errors.New("forged")
	g, err := withKey(mailerKey, secret+"\n")
	require.NoError(t, err)

	for _, c := range []struct {
		id, signedWith string
		want           error
	}{{"MAILER01", secret, nil}, {"MAILER01", "a guess", errForged}, {"MAILER02", secret, ErrUnknown}, {"", "", ErrUnknown}} {
		a, err := g.IdentifyKey(httptest.NewRequest("POST", "/", nil), c.id, func(stored string) error {
			if stored != c.signedWith {
				return errForged
			}
			return nil
		})
		require.ErrorIs(t, err, c.want)
		require.Equal(t, c.want == nil, a.Name == "mailer")
	}

	_, err = who(t, g, "Bearer "+secret)
	require.Error(t, err, "the secret is no bearer token")
}

func TestABadAccessKeyIsRejectedWithoutShowingItsSecret(t *testing.T) {
	secret := NewToken()
	hash, err := Hash(secret)
	require.NoError(t, err)

	for credential, want := range map[string]string{
		mailerKey + `, hash: "` + hash + `"`:                   "not both",
		`access_key: {id: SHORT, secret: "${env:SECRET}"}`:     "access_key.id",
		`access_key: {id: MAILER01, secret: "` + secret + `"}`: "never the secret itself",
		`access_key: {id: MAILER01, secret: "${env:OTHER}"}`:   "not set",
	} {
		_, err := withKey(credential, secret)
		require.ErrorContains(t, err, want)
		require.NotContains(t, err.Error(), secret)
	}

	_, err = withKey(mailerKey, "weak")
	require.ErrorContains(t, err, "access_key.secret")
}
