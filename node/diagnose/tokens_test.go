package diagnose

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestATokenIsAFindingOnlyWhileSomebodyMustAct(t *testing.T) {
	const day = 24 * time.Hour
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	token := func(name, id string, expiresIn, usedAgo time.Duration) apitype.Token {
		return apitype.Token{Name: name, ID: id, ExpiresAt: now.Add(expiresIn), LastUsedAt: now.Add(-usedAgo)}
	}
	successor := token("shop", "new", 90*day, time.Hour)

	for name, c := range map[string]struct {
		tokens []apitype.Token
		want   string
	}{
		"no expiry":           {[]apitype.Token{{Name: "shop", LastUsedAt: now}}, "^$"},
		"a distant expiry":    {[]apitype.Token{token("shop", "old", 15*day, 0)}, "^$"},
		"two near expiries":   {[]apitype.Token{token("erp", "a", 9*day, 0), token("shop", "b", 3*day, 30*day)}, "^token-expiring.*shop expires in 3 days.*affects erp.*Rotate it"},
		"a finished rotation": {[]apitype.Token{token("shop", "old", day, 2*time.Hour), successor}, "^$"},
		"a straggler":         {[]apitype.Token{token("shop", "old", day, time.Minute), token("shop", "new", 90*day, 0)}, "^token-expiring.*still uses the old"},
		"a nightly job":       {[]apitype.Token{token("shop", "old", day, 20*time.Hour), {Name: "shop", ID: "new"}}, "^token-expiring.*still uses the old"},
		"expired, and unused": {[]apitype.Token{token("shop", "old", -time.Minute, 2*time.Minute)}, "^$"},
		"expired, and in use": {[]apitype.Token{token("shop", "old", -day, time.Minute), successor}, "^token-expired.*still uses the old"},
		"expired, and fixed":  {[]apitype.Token{token("shop", "old", -day, time.Hour), successor}, "^$"},
	} {
		var texts []string
		for _, f := range tokenFindings(c.tokens, now) {
			texts = append(texts, f.Kind, f.Title, f.Cause, f.Remedy)
		}
		require.Regexp(t, c.want, strings.Join(texts, " "), name)
	}
}

func TestTokensShowWhereTheFilesOfNodesDiffer(t *testing.T) {
	ends := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	v := &view{
		deps: &Deps{},
		reports: map[string]*report{
			"n1": {Tokens: []apitype.Token{{Name: "shop", ID: "old"}}},
			"n2": {Tokens: []apitype.Token{{Name: "shop", ID: "old", ExpiresAt: ends}, {Name: "shop", ID: "new"}}},
		},
	}
	require.Equal(t, []apitype.Token{
		{Name: "shop", ID: "old", ExpiresAt: ends, MissingOn: []string{}}, {Name: "shop", ID: "new", MissingOn: []string{"n1"}},
	}, v.tokens())
}
