package diagnose

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/internal/humanize"
)

// Tokens merges what the nodes know about their static tokens and access keys.
func (s *Service) Tokens(ctx context.Context) (apitype.TokenList, error) {
	v, err := s.newView(ctx, nil)
	if err != nil {
		return apitype.TokenList{}, err
	}

	out := apitype.TokenList{Tokens: v.tokens(), Silent: silentOf(v.members, v.reports)}
	for _, r := range v.reports {
		if started := time.Now().Add(-r.Uptime).UTC().Truncate(time.Second); started.After(out.CompleteSince) {
			out.CompleteSince = started
		}
	}
	return out, nil
}

// tokens returns the tokens of all reports, sorted by name and then by expiry. It never returns nil.
func (v *view) tokens() []apitype.Token {
	type identity struct{ name, id string }
	var nodes []string
	for _, node := range slices.Sorted(maps.Keys(v.reports)) {
		nodes = append(nodes, v.nameOf(node))
	}

	merged := map[identity]apitype.Token{}
	for _, node := range slices.Sorted(maps.Keys(v.reports)) {
		for _, here := range v.reports[node].Tokens {
			t, seen := merged[identity{here.Name, here.ID}]
			if !seen {
				t = here
				t.MissingOn = slices.Clone(nodes)
			}
			t.MissingOn = slices.DeleteFunc(t.MissingOn, func(name string) bool { return name == v.nameOf(node) })
			if compareExpiry(here, t) < 0 {
				t.ExpiresAt = here.ExpiresAt
			}
			if here.LastUsedAt.After(t.LastUsedAt) {
				t.LastUsedAt = here.LastUsedAt
			}
			merged[identity{here.Name, here.ID}] = t
		}
	}

	all := slices.AppendSeq([]apitype.Token{}, maps.Values(merged))
	slices.SortFunc(all, func(a, b apitype.Token) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), compareExpiry(a, b), cmp.Compare(a.ID, b.ID))
	})
	return all
}

// compareExpiry puts a token without an expiry last.
func compareExpiry(a, b apitype.Token) int {
	if a.ExpiresAt.IsZero() || b.ExpiresAt.IsZero() {
		return b.ExpiresAt.Compare(a.ExpiresAt)
	}
	return a.ExpiresAt.Compare(b.ExpiresAt)
}

const (
	// tokenNotice is how long before its expiry a token is a finding.
	tokenNotice = 14 * 24 * time.Hour
	// tokenInUseFor is how long after its last request a token counts as in use.
	tokenInUseFor = 15 * time.Minute
	// maxNamedTokens limits the further tokens that one finding names.
	maxNamedTokens = 10
)

// tokenFindings returns at most one finding of each kind. tokens is the result of view.tokens. now is the wall clock,
// because tokens expire by that.
func tokenFindings(tokens []apitype.Token, now time.Time) (all []apitype.Finding) {
	// A rotation leaves several tokens with one name, and the list has the one that lasts longest last.
	newest := map[string]apitype.Token{}
	for _, t := range tokens {
		newest[t.Name] = t
	}

	var expired, expiring []apitype.Token
	for _, t := range tokens {
		if t.ExpiresAt.IsZero() || t.ExpiresAt.Sub(now) > tokenNotice {
			continue
		}
		inUse := now.Sub(t.LastUsedAt) < tokenInUseFor

		// An expired token matters only while somebody still tries it.
		if now.After(t.ExpiresAt) {
			if inUse && !t.LastUsedAt.Before(t.ExpiresAt) {
				expired = append(expired, t)
			}
			continue
		}

		// One that is about to expire matters unless its users have moved on to a successor.
		successor := newest[t.Name]
		replaced := t.ID != successor.ID && !inUse && !t.LastUsedAt.After(successor.LastUsedAt)
		if !replaced {
			expiring = append(expiring, t)
		}
	}

	if len(expired) > 0 {
		t := slices.MinFunc(expired, compareExpiry)
		all = append(all, tokenExpired.of(apitype.Warning, apitype.Finding{
			Title:       fmt.Sprintf("The token %s expired %s ago, and is still in use", t.Name, humanize.Duration(now.Sub(t.ExpiresAt))),
			Cause:       otherTokens(expired, t),
			Consequence: "Its requests get 401.",
			Remedy:      tokenRemedy(t, newest[t.Name]),
			Command:     "penstock token list",
		}))
	}

	if len(expiring) > 0 {
		t := slices.MinFunc(expiring, compareExpiry)
		all = append(all, tokenExpiring.of(apitype.Warning, apitype.Finding{
			Title:       fmt.Sprintf("The token %s expires in %s", t.Name, humanize.Duration(t.ExpiresAt.Sub(now))),
			Cause:       otherTokens(expiring, t),
			Consequence: "After that, its requests get 401.",
			Remedy:      tokenRemedy(t, newest[t.Name]),
			Command:     "penstock token list",
		}))
	}
	return all
}

func tokenRemedy(t, newest apitype.Token) string {
	if t.ID != newest.ID {
		return "It has been rotated, but a caller still uses the old token. Give that caller the new one."
	}
	return "Rotate it with penstock token rotate, or revoke it."
}

// otherTokens returns a sentence that names the tokens besides first, or "". all is sorted by name.
func otherTokens(all []apitype.Token, first apitype.Token) string {
	var names []string
	for _, t := range all {
		if t.Name != first.Name {
			names = append(names, t.Name)
		}
	}
	names = slices.Compact(names)

	if len(names) > maxNamedTokens {
		names = append(names[:maxNamedTokens], fmt.Sprintf("and %d more", len(names)-maxNamedTokens))
	}
	if len(names) == 0 {
		return ""
	}
	return "It also affects " + strings.Join(names, ", ") + "."
}
