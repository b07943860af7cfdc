package access

import (
	"errors"
	"fmt"
	"net/http"
	"time"

	"penstock/client/apitype"
)

// ErrExpired is wrapped, beside ErrUnknown, by the error for a static token or an access key that is past its expiry.
var ErrExpired = errors.New("expired")

// maxYear is the last year that JSON can encode. A later expiry would break the reports that nodes exchange.
const maxYear = 9999

// ParseExpiry reads the expires of an Entry: a time in RFC 3339, or a date, which means its start in UTC. The empty
// text gives the zero time, which means never.
func ParseExpiry(text string) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	for _, layout := range []string{time.RFC3339, time.DateOnly} {
		if at, err := time.Parse(layout, text); err == nil && at.After(time.Time{}) && at.UTC().Year() <= maxYear {
			return at.UTC(), nil
		}
	}
	return time.Time{}, errors.New("want a date such as 2030-01-31, or a time such as 2030-01-31T12:00:00Z")
}

func expiredError(name string, at time.Time) error {
	return fmt.Errorf("%w: the token %s %w at %s", ErrUnknown, name, ErrExpired, at.Format(time.RFC3339))
}

// actorOf returns the actor for a token of this table that the sender of r has proved to have, and notes the use.
// After the token's expiry, the actor is anonymous.
func (t *Table) actorOf(token *token, r *http.Request) (Actor, error) {
	now := time.Now()

	// Write at most once a second, because all requests with this token share the value.
	if token.lastUsed.Load() != now.Unix() {
		token.lastUsed.Store(now.Unix())
	}

	if expires := token.rights.expires; !expires.IsZero() && now.After(expires) {
		actor := anonymousActor(r)
		actor.expired = token.name
		return actor, expiredError(token.name, expires)
	}

	return Actor{
		Name:    token.name,
		via:     staticToken,
		id:      token.id,
		expires: token.rights.expires,
		rights:  &token.rights,
		table:   t,
	}, nil
}

// inheritLastUse shares the times of last use with the table that t replaces. t must not be in use yet.
func (t *Table) inheritLastUse(before *Table) {
	old := map[string]*token{}
	for i := range before.tokens {
		old[before.tokens[i].id] = &before.tokens[i]
	}

	for i := range t.tokens {
		if same := old[t.tokens[i].id]; same != nil {
			t.tokens[i].lastUsed = same.lastUsed
		}
	}
}

// shownHashDigits is enough to tell the tokens of one name apart.
const shownHashDigits = 8

// Tokens describes the static tokens and access keys, in the order of the file.
func (t *Table) Tokens() []apitype.Token {
	all := make([]apitype.Token, len(t.tokens))
	for i := range t.tokens {
		token := &t.tokens[i]
		all[i] = apitype.Token{
			Name:        token.name,
			ID:          token.key.ID,
			AccessKey:   token.key.ID != "",
			Allow:       token.allow,
			Deny:        token.deny,
			QuotaEvents: token.rights.quota.Events,
			QuotaBytes:  int64(token.rights.quota.Bytes),
			ExpiresAt:   token.rights.expires,
		}
		if !all[i].AccessKey {
			all[i].ID = token.id[:shownHashDigits]
		}
		if second := token.lastUsed.Load(); second != 0 {
			all[i].LastUsedAt = time.Unix(second, 0).UTC()
		}
	}
	return all
}

// Tokens is Table.Tokens for the current token file. The times of last use cover only this node, since it started.
func (g *Authorizer) Tokens() []apitype.Token { return g.table.Load().Tokens() }
