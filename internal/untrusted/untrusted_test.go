package untrusted

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"html"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestNoFormOfASecretSurvives(t *testing.T) {
	const secret = `sk_live/4eC39+Hq <Lyj"WDarjtT1zdp7dc`
	var s Scrubber
	s.Add("[key]", secret)

	inJSON, _ := json.Marshal(secret)
	for _, quoted := range []string{
		secret,
		url.QueryEscape(secret),
		`sk_live/4eC39%2BHq%20%3CLyj%22WDarjtT1zdp7dc`,
		html.EscapeString(secret),
		string(inJSON[1 : len(inJSON)-1]),
		base64.StdEncoding.EncodeToString([]byte(secret)),
	} {
		require.Equal(t, "unknown key [key].", s.Scrub("unknown key "+quoted+".", 100).For(true))
	}

	for limit := range len(secret) {
		require.True(t, strings.HasPrefix("key [key]", s.Scrub("key "+secret, limit).For(true)), "cut at %d", limit)
	}
}

func TestAGuessIsHiddenOnlyIfItIsTheWholeSecret(t *testing.T) {
	for _, secret := range []string{"MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw", "first:second-half", "two words-of-it", "dXNlcjpwYXNzd29yZA=="} {
		var s Scrubber
		s.Add("[key]", secret)

		guesses := []string{strings.ToUpper(secret), "password"}
		for from := range len(secret) {
			for to := from + 1; to <= len(secret); to++ {
				if part := secret[from:to]; part != secret {
					guesses = append(guesses, part, base64.StdEncoding.EncodeToString([]byte(part)))
				}
			}
		}
		for _, guess := range guesses {
			require.Equal(t, guess, s.Scrub(guess, 100).For(true))
		}
	}
}

// A producer knows some of the hidden values, and can put one of them right before the place where a secret is quoted.
func TestAKnownValueCannotUncoverASecretThatItOverlaps(t *testing.T) {
	var s Scrubber
	s.Add("[known]", "application/json")
	s.Add("[key]", "n0t-for-you")
	require.Equal(t, "[known].", s.Scrub("application/json0t-for-you.", 100).For(true))
}

func TestOfAURLOnlyTheCredentialsAreHidden(t *testing.T) {
	var s Scrubber
	s.Add("[url]", "postgres://shop:hunter2@db.example.com:5432/orders?sslpassword=p%40ssphrase")
	s.Add("[hook]", "https://hooks.example.com/T0123/B4567")
	require.Equal(t, "shop at db.example.com:5432/orders: [url], [url]; hooks.example.com[hook]",
		s.Scrub("shop at db.example.com:5432/orders: hunter2, p@ssphrase; hooks.example.com/T0123/B4567", 200).For(true))
}

func FuzzScrub(f *testing.F) {
	f.Add("hunter22", "before ", " after", 12)
	f.Fuzz(func(t *testing.T, secret, before, after string, limit int) {
		var s Scrubber
		s.Add("\x00", secret)
		limit = max(0, limit%4096)
		got := s.Scrub(before+secret+after, limit)
		require.LessOrEqual(t, got.Len(), limit)
		if len(strings.TrimSpace(secret)) >= minSecretBytes && !strings.ContainsAny(secret, "\x00:") {
			require.NotContains(t, string(got.Bytes()), secret)
		}
	})
}

func TestTextShowsOnlyWhereItIsAskedFor(t *testing.T) {
	text := Stored([]byte("4111\xff"))
	err := fmt.Errorf("deliver: %w", text.Quote(errors.New("rejected")))
	require.NotContains(t, fmt.Sprintf("%v %+v %s %v", text, struct{ T Text }{text}, err, text.For(false)), "4111")
	require.Equal(t, "deliver: rejected: 4111\uFFFD", Reveal(err))

	encoded, _ := json.Marshal(text)
	require.Equal(t, `"NDExMf8="`, string(encoded))
	var decoded Text
	require.NoError(t, json.Unmarshal(encoded, &decoded))
	require.Equal(t, In(err), decoded)
}

func TestASecretIsFoundUnderTheEscapesOfCommonServers(t *testing.T) {
	for secret, quoted := range map[string][]string{
		"ab/cd+ef/gh+ij/kl":                  {`ab\/cd+ef\/gh+ij\/kl`, "ab&#x2F;cd&#x2B;ef&#x2F;gh&#x2B;ij&#x2F;kl", "ab&#47;cd&#43;ef&#47;gh&#43;ij&#47;kl"},
		"pässwörter":                         {`p\u00e4ssw\u00f6rter`},
		"Bearer Hunt3r!":                     {"Hunt3r!"},
		"Basic c3ZjOlN1cDNyU2VjcmV0UGFzcw==": {"Sup3rSecretPass", "c3ZjOlN1cDNyU2VjcmV0UGFzcw=="},
	} {
		var s Scrubber
		s.Add("[key]", secret)
		for _, text := range quoted {
			require.Equal(t, "[key]", s.Scrub(text, 100).For(true), text)
		}
	}
}

// Each library escapes its own set of characters, and one character in another form would leave all of the secret visible.
func TestASecretIsFoundInTheJSONOfCommonLibraries(t *testing.T) {
	var s Scrubber
	s.Add("[key]", `ab/cd+ef"ä=`)
	for library, quoted := range map[string]string{
		"Python": `ab/cd+ef\"\u00e4=`,
		"PHP":    `ab\/cd+ef\"\u00e4=`,
		"Gson":   `ab/cd+ef\"ä\u003d`,
		".NET":   `ab/cd\u002Bef\u0022\u00E4=`,
	} {
		assert.Equal(t, "[key]", s.Scrub(quoted, 100).For(true), library)
	}
}

func TestAKeyIsHiddenInEitherPlaceOfAUserAndPassword(t *testing.T) {
	basic := func(pair string) string { return "Basic " + base64.StdEncoding.EncodeToString([]byte(pair)) }
	for secret, quoted := range map[string]string{
		basic("sk_live_123:"):                 "sk_live_123",
		basic("sk_live_123:X"):                "sk_live_123",
		"https://sk_live_123:@example.com":    "sk_live_123",
		"amqp://shop:p%40ss!word@example.com": "p%40ss!word",
		"amqp://shop:p%2fssword@example.com":  url.QueryEscape("p%2fssword"),
	} {
		var s Scrubber
		s.Add("[key]", secret)
		assert.Equal(t, "[key]", s.Scrub(quoted, 100).For(true), secret)
	}
}
