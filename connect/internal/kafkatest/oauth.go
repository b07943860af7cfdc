package kafkatest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var base64URL = base64.RawURLEncoding.EncodeToString

// keysURL is where the broker reads the public key of tokens.
func (c *Cluster) keysURL() string { return "file:" + filepath.Join(c.dir, "jwks.json") }

// oauthSettings makes the SASL listener verify the signature of tokens, and end a session when its token expires.
func (c *Cluster) oauthSettings(t testing.TB) []string {
	var err error
	c.tokenKey, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)

	point, err := c.tokenKey.PublicKey.Bytes()
	require.NoError(t, err)
	keys := fmt.Sprintf(`{"keys":[{"kty":"EC","crv":"P-256","kid":"k","x":%q,"y":%q}]}`, base64URL(point[1:33]), base64URL(point[33:]))
	require.NoError(t, os.WriteFile(filepath.Join(c.dir, "jwks.json"), []byte(keys), 0o600))

	const prefix, module = "listener.name.sasl.oauthbearer.", "org.apache.kafka.common.security.oauthbearer."
	return []string{
		"listener.name.sasl.sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER",
		prefix + "sasl.jaas.config=" + module + "OAuthBearerLoginModule required;",
		prefix + "sasl.server.callback.handler.class=" + module + "OAuthBearerValidatorCallbackHandler",
		prefix + "connections.max.reauth.ms=3600000",
		"sasl.oauthbearer.jwks.endpoint.url=" + c.keysURL(),
		"sasl.oauthbearer.expected.audience=kafka", "sasl.oauthbearer.expected.issuer=test", "sasl.oauthbearer.clock.skew.seconds=0",
	}
}

// Token returns a JWT of User. SASLAddr accepts it if the audience is "kafka".
func (c *Cluster) Token(audience string, life time.Duration) string {
	now := time.Now()
	claims := fmt.Sprintf(`{"iss":"test","sub":%q,"aud":%q,"iat":%d,"exp":%d}`, User, audience, now.Unix(), now.Add(life).Unix()+1)
	text := base64URL([]byte(`{"alg":"ES256","kid":"k"}`)) + "." + base64URL([]byte(claims))

	sum := sha256.Sum256([]byte(text))
	r, s, _ := ecdsa.Sign(rand.Reader, c.tokenKey, sum[:]) // fails only for an invalid key
	return text + "." + base64URL(append(r.FillBytes(make([]byte, 32)), s.FillBytes(make([]byte, 32))...))
}
