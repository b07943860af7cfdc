package main

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"
)

func letterID(n int) string { return fmt.Sprintf("%032x", n) }

func allCommands(parent *cobra.Command) []*cobra.Command {
	all := []*cobra.Command{parent}
	for _, c := range parent.Commands() {
		all = append(all, allCommands(c)...)
	}
	return all
}

func TestEveryCommandTakesItsChannelAsTheFirstArgument(t *testing.T) {
	for _, c := range allCommands(new(app).rootCommand()) {
		require.Nil(t, c.Flag("channel"), c.CommandPath())
		require.Nil(t, c.Flag("emitter"), c.CommandPath())

		use := strings.ReplaceAll(c.Use, "ROLE[:CHANNEL]", "ROLE")
		if regexp.MustCompile(`CHANNEL|EMITTER|EVENT`).MatchString(use) {
			require.Regexp(t, `^\S+ [\[(]?CHANNEL(/EMITTER|/SOURCE|\[/EMITTER\])?\]?( |$)`, use, c.CommandPath())
		}
	}
}

func TestAnUnknownEmitterIsAnErrorInsteadOfAnEmptyResult(t *testing.T) {
	f := newFake(t, map[string]string{
		"GET /v1/channels/orders/ledger": ledgerOK,
		"GET /v1/emitters":               `{}`,
	})

	for _, command := range []string{"ledger %s", "emitter list %s", "job list %s", "explain %s e1"} {
		code, _, errs := cli(t, f, "", strings.Fields(fmt.Sprintf(command, "orders/typo"))...)
		require.Equal(t, exitFailed, code, command)
		require.Contains(t, errs, `no emitter "typo"`, command)
	}
}

func TestCommandsTakeTheProducersID(t *testing.T) {
	event := `{"events":[{"id":"o1","channel":"c","position":"7.2","deliveries":[
		{"emitter":"a","state":"dead","dead_letter_id":"at-a"},
		{"emitter":"b","state":"pending","dead_letter_id":"at-b","stuck_events":3,"next":"the emitter is paused"},
		{"emitter":"later","state":"pending","delayed_id":"delayed-1-2-3"}]}]}`

	for _, c := range []struct{ command, posts, says string }{
		{command: "dlq replay c/a o1", posts: `["at-a"]`},
		{command: "dlq replay c/a " + letterID(1), posts: `["at-a"]`},
		{command: "dlq discard c/a o1 --reason r", posts: `["at-a"]`},
		{command: "delayed cancel c o1 --reason r", posts: "delayed-1-2-3/cancel"},
		{command: "delayed send c o1", posts: "delayed-1-2-3/send"},
		{command: "replay c/a o1", posts: `"7.2"`},
		{command: "dlq replay c o1", says: `(?s)ambiguous.*at-a +dead at c/a.*at-b +pending at c/b`},
		{command: "dlq replay c/a o1 typo", says: "404"},
		{command: "dlq replay c/", says: "want CHANNEL"},
		{command: "dlq discard c/b o1 --reason r", says: "batch of 3 events"},
		{command: "delayed send c/a o1", says: "is not delayed; it is dead at c/a"},
		{command: "delayed cancel c/b o1 --reason r", says: `it is pending at c/b \(the emitter is paused\)`},
	} {
		f := newFake(t, map[string]string{
			"GET /v1/channels/c/ledger":     troubledLedger,
			"GET /v1/events/o1":             event,
			"GET /v1/events/" + letterID(1): strings.Replace(event, "o1", letterID(1), 1),
			"GET /v1/dlq/at-a":              `{}`,
			"GET /v1/emitters/c/b":          `{}`,
		})
		_, _, errs := cli(t, f, "", strings.Fields(c.command)...)

		withoutLookups := strings.ReplaceAll(strings.Join(f.requests, "\n"), "POST /v1/lookup", "")
		_, posted, changed := strings.Cut(withoutLookups, "POST")
		require.Equal(t, c.posts != "", changed, "%s: %s", c.command, errs)
		require.Contains(t, posted, c.posts, c.command)
		require.Regexp(t, c.says, errs, c.command)
	}
}

func TestSearchTakesAChannelBeforeItsTerm(t *testing.T) {
	for command, want := range map[string]string{"a": `/a/search\?limit=20$`, "a/e b": `/a/search\?emitter=e.*word=b`} {
		f := searchFake(t, `{}`, `{}`)
		cli(t, f, "", strings.Fields("search "+command)...)
		require.Regexp(t, want, f.requests[len(f.requests)-1])
	}
}

func TestExplainShowsInternalIDsOnlyInWideOutput(t *testing.T) {
	f := newFake(t, map[string]string{"GET /v1/events/e1": explained})

	_, out, _ := cli(t, f, "", "explain", "e1")
	require.NotRegexp(t, `position|batch|epoch`, out)

	_, out, _ = cli(t, f, "", "explain", "e1", "-o", "wide")
	require.Regexp(t, `(?s)7\.2.*ab12.*epoch 3`, out)
}

func TestAnEmptySelectorIsAnErrorInsteadOfSelectingEverything(t *testing.T) {
	for _, command := range []string{"dlq discard c --until= --yes", "delayed cancel c --type= --yes", "dlq replay c --fingerprint=", "dlq replay c --rate="} {
		f := newFake(t, nil)
		code, _, errs := cli(t, f, "", strings.Fields(command+" --reason r")...)
		require.Equal(t, exitUsage, code, errs)
		require.Empty(t, f.requests)
	}
}

func TestAnIDThatLooksLikeAPositionNeverSelectsTheEventAtThatPosition(t *testing.T) {
	f := newFake(t, map[string]string{
		"GET /v1/channels/c/ledger": troubledLedger,
		"GET /v1/events/7.2": `{"events":[
			{"id":"7.2","channel":"c","position":"9.0","deliveries":[{"emitter":"a","state":"discarded"}]},
			{"id":"other","channel":"c","position":"7.2","deliveries":[{"emitter":"a","state":"pending","delayed_id":"delayed-1-2-3"}]}]}`,
	})

	code, _, _ := cli(t, f, "", "delayed", "cancel", "c", "7.2", "--reason", "r")
	require.Equal(t, exitFailed, code)
	require.NotContains(t, fmt.Sprint(f.requests), "POST")
}

func TestWordsFromOtherSystemsLeadToTheRightCommand(t *testing.T) {
	for command, want := range map[string]string{
		"topic list":                    "did you mean channel?",
		"lag":                           "did you mean status?",
		"channel update --retention 7d": "did you mean apply?",
		"dlq redrive orders":            "did you mean replay?",
		"emitter show jobs":             "penstock emitter list jobs",
	} {
		code, _, errs := cli(t, nil, "", strings.Fields(command)...)
		require.Equal(t, exitUsage, code, command)
		require.Contains(t, errs, want)
	}
}
