package main

import (
	"io"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
)

func TestEveryCommandTakesTheSameSpellingsOfATime(t *testing.T) {
	spellings := map[string]string{
		"2025-03-04":                      "2025-03-04T00:00:00Z",
		"2025-03-04T05:06:07.25Z":         "2025-03-04T05:06:07.25Z",
		"2025-03-04 05:06:07+01":          "2025-03-04T04:06:07Z",
		"2025-03-04t05:06z":               "2025-03-04T05:06:00Z",
		"2025-03-04 05:06:07 UTC":         "2025-03-04T05:06:07Z",
		"2025-03-04 05:06:07.5 -0800 PST": "2025-03-04T13:06:07.5Z",
	}
	commands := []string{
		"tail c --since", "explain e --until", "dlq list c --since", "dlq discard c/e --dry-run --until", "delayed list c --until",
		"delayed cancel c/e --dry-run --since", "replay c/e --dry-run --since",
	}

	for text, want := range spellings {
		for _, command := range commands {
			f := newFake(t, nil)
			cli(t, f, "", append(strings.Fields(command), text)...)

			sent, err := url.QueryUnescape(strings.Join(f.requests, "\n"))
			require.NoError(t, err)
			require.Contains(t, sent, want, "%s %s", command, text)
		}

		expires, err := expiryOf(text, time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC))
		require.NoError(t, err)
		require.Equal(t, toSeconds(want), expires)
	}
}

func TestNoFlagForATimeHasItsOwnParser(t *testing.T) {
	var check func(c *cobra.Command)
	check = func(c *cobra.Command) {
		c.Flags().VisitAll(func(f *pflag.Flag) {
			if f.Name == "since" || f.Name == "until" || (f.Name == "before" && c.Name() != "audit") {
				require.Equal(t, "time", f.Value.Type(), "%s --%s", c.CommandPath(), f.Name)
			}
		})
		for _, sub := range c.Commands() {
			check(sub)
		}
	}
	check(new(app).rootCommand())
}

func TestADateAsAnEndSaysThatItsDayIsLeftOut(t *testing.T) {
	_, _, errs := cli(t, newFake(t, nil), "", "dlq", "discard", "c/e", "--dry-run", "--until", "2025-03-04")
	require.Contains(t, errs, "--until 2025-03-04 means 2025-03-04T00:00:00Z, so that day itself is left out")
}

func TestTomorrowAsAnEndSelectsEverythingUpToNow(t *testing.T) {
	until := func(date string) string {
		t.Helper()
		a := &app{stderr: io.Discard}
		c := &cobra.Command{}

		var value string
		addTimeFlag(c, &value, "until", "")
		require.NoError(t, c.Flags().Set("until", date))
		require.NoError(t, a.resolveTimes(c))
		return value
	}

	// The bubble's clock starts on 2000-01-01.
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(10 * time.Hour)
		require.Equal(t, "2000-01-01T00:00:00Z", until("2000-01-01"))
		require.Equal(t, "0s", until("2000-01-02"))
		require.Equal(t, "2000-01-03T00:00:00Z", until("2000-01-03"), "a later day may be a typo, which the node refuses")
	})
}

func TestAnAmbiguousTimeIsRefusedBeforeAnyRequest(t *testing.T) {
	for text, want := range map[string]string{"2025-03-04 05:06": "zone", "03/04/2025": "a date such as", "-2h": "a duration", "20250304": "a date such as"} {
		f := newFake(t, nil)
		code, _, errs := cli(t, f, "", "dlq", "discard", "c/e", "--yes", "--reason", "r", "--until="+text)
		require.Equal(t, exitUsage, code)
		require.Contains(t, errs, want)
		require.Empty(t, f.requests)
	}
}

func TestAgesAndCursorsReachTheNodeUnchanged(t *testing.T) {
	for _, text := range []string{"1d12h", "2025-03-04T05:06:07Z@1741064767000000001"} {
		f := newFake(t, nil)
		cli(t, f, "", "explain", "e", "--until", text)
		require.Contains(t, f.requests[0], "until="+url.QueryEscape(text))
	}
}
