package access

import (
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strings"

	"penstock/internal/secret"
)

// AccessKey is the credential of an SQS client. Its signatures are HMACs, so every node needs the secret itself rather than
// a hash. The secret is not a bearer token, so it grants nothing on the HTTP port.
type AccessKey struct {
	ID     string `yaml:"id"`
	Secret string `yaml:"secret"` // a reference: ${file:PATH} or ${env:NAME}
}

// keyPrefix keeps the id of an access key apart from those of tokens.
const keyPrefix = "key:"

var keyID = regexp.MustCompile(`^[A-Za-z0-9]{8,128}$`)

// NewKeyID returns a random id for an access key, as long as those of AWS.
func NewKeyID() string { return "PSTK" + rand.Text()[:16] }

func (k AccessKey) check(hash string) error {
	switch {
	case hash != "":
		return errors.New("want hash or access_key, not both")
	case !keyID.MatchString(k.ID):
		return errors.New("access_key.id: want 8 to 128 letters and digits")
	case !reference.MatchString(k.Secret):
		return errors.New("access_key.secret: want a reference, ${file:/path} or ${env:NAME} (never the secret itself)")
	}
	return nil
}

// readSecrets resolves the secrets of a table's access keys, which follow the same rules for length and characters as
// static tokens. It modifies the table without a lock, so the table must not be in use yet. It returns the inputs
// that it has read, including one that failed.
func (g *Authorizer) readSecrets(t *Table) ([]input, error) {
	var inputs []input
	for i := range t.tokens {
		e := &t.tokens[i]
		if e.key.ID == "" {
			continue
		}

		text, found, err := g.readInput(e.key.Secret, secret.MaxBytes)
		inputs = append(inputs, found)

		e.secret = strings.TrimSpace(string(text))
		if err == nil {
			err = checkToken(e.secret)
		}
		if err != nil {
			return inputs, fmt.Errorf("tokens[%d] (%q): access_key.secret %s: %w", i, e.name, e.key.Secret, err)
		}
	}
	return inputs, nil
}

// IdentifyKey authenticates the owner of an access key. verify must check the request's signature, and is called only
// if the id is known. The error is that of verify, or wraps ErrUnknown. The actor is then anonymous.
func (g *Authorizer) IdentifyKey(r *http.Request, id string, verify func(secret string) error) (Actor, error) {
	table := g.table.Load()
	for i := range table.tokens {
		t := &table.tokens[i]
		if t.secret == "" || t.key.ID != id {
			continue
		}
		if err := verify(t.secret); err != nil {
			return anonymousActor(r), err
		}
		return table.actorOf(t, r)
	}
	return anonymousActor(r), ErrUnknown
}
