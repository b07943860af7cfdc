package api

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/fsm/command"
	"penstock/internal/spec"
)

const (
	editedPath = "/v1/channels/c"
	shownURL   = "https://x.example/in?k=REDACTED&REDACTED"
)

// withSecrets returns a surface with a channel whose secrets all begin with hush, and the channel as a viewer sees it.
func withSecrets(t *testing.T) (*surface, apitype.Channel) {
	s := newSurface(t)
	s.putWebhook(`"url":"https://x.example/in?k=hush1&hush2==","headers":{"X-A":"hush3","X-B":"hush4"}`).ok(nil)
	var shown apitype.Channel
	s.get(editedPath).ok(&shown)
	return s, shown
}

// edited returns the shown spec after some replacements.
func edited(shown apitype.Channel, oldNew ...string) string {
	return strings.NewReplacer(oldNew...).Replace(strings.ReplaceAll(string(shown.Spec), `\u0026`, "&"))
}

func (s *surface) storedWebhook() spec.Webhook {
	stored, _ := s.Machine.Channel("c")
	return *stored.Spec.Emitters[0].Webhook
}

func TestAnEditKeepsTheRedactedValuesAndNoResponseShowsThem(t *testing.T) {
	s, shown := withSecrets(t)
	var applied apitype.Applied
	responses := s.call("PUT", editedPath, edited(shown)).ok(&applied).body
	require.False(t, applied.Changed)

	edit := edited(shown, `"15s"`, `"5s"`, `"X-B":"REDACTED"`, `"X-B":"new"`)
	var preview apitype.ChannelPreview
	responses += s.call("PUT", editedPath+"?dry_run=1", edit).ok(&preview).body
	var changes []string
	for _, c := range preview.Changes {
		changes = append(changes, spec.Change(c).String())
	}
	require.Equal(t, []string{`~ emitters[e].webhook.headers.X-B: "REDACTED" -> "new"`, `~ emitters[e].webhook.timeout: "15s" -> "5s"`}, changes)
	responses += s.call("PUT", editedPath, edit, "If-Match: "+shown.ETag()).ok(nil).body
	require.Equal(t, "https://x.example/in?k=hush1&hush2==", s.storedWebhook().URL)
	require.Equal(t, map[string]string{"X-A": "hush3", "X-B": "new"}, s.storedWebhook().Headers)

	responses += s.call("PUT", editedPath+"?dry_run=1", `{"semantics":"at-least-once","order":"none"}`).ok(nil).body
	responses += s.call("POST", editedPath+"/check", edit).ok(nil).body
	require.NotContains(t, responses+s.get("/v1/audit").ok(nil).body, "hush")
}

func TestAKeptValueCannotBeSentElsewhere(t *testing.T) {
	s, shown := withSecrets(t)
	before := s.storedWebhook()

	for _, address := range []string{
		"https://evil.example/in?k=REDACTED&REDACTED", "http://x.example/in?k=REDACTED&REDACTED", "https://x.example/echo?k=REDACTED&REDACTED",
		shownURL + "&to=evil", "https://x.example/in?echo=REDACTED&REDACTED", "https://x.example/in?REDACTED&k=REDACTED",
		"https://x.example/in?k=REDACTED&other", "https://x.example/in?k=xREDACTED&REDACTED", "https://x.example/in", "https://evil.example/",
	} {
		for _, query := range []string{"", "?dry_run=1"} {
			p := s.call("PUT", editedPath+query, edited(shown, shownURL, address)).problem(400, "bad-request")
			require.Regexp(t, `^emitters\[e\]\.webhook\.url: .*headers\[X-A\]`, p.Detail, address)
			require.NotContains(t, p.Detail, "hush")
		}
	}

	require.Equal(t, before, s.storedWebhook())
	require.Equal(t, "rejected", s.lastRecord().Result)
	require.NotContains(t, s.get("/v1/audit").ok(nil).body, "hush")

	s.call("PUT", editedPath, edited(shown, shownURL, "https://new.example/", "REDACTED", "new")).ok(nil)
}

func TestRedactedNeedsAStoredValueAtItsPlace(t *testing.T) {
	s, shown := withSecrets(t)
	for field, edit := range map[string]string{
		"emitters[e].webhook.headers[X-Echo]": edited(shown, "X-B", "X-Echo"),
		"emitters[f].webhook.url":             edited(shown, `"name":"e"`, `"name":"f"`),
	} {
		require.Contains(t, s.call("PUT", editedPath, edit).problem(400, "bad-request").Detail, field+": has REDACTED, but no value is stored")
	}
	s.call("PUT", "/v1/channels/copy", edited(shown, `"name":"c"`, `"name":"copy"`)).problem(400, "bad-request")
}

func TestAnEditNeverBringsBackAValueThatWasJustReplaced(t *testing.T) {
	s, shown := withSecrets(t)
	rotated, err := spec.ParseJSON([]byte(edited(shown, "REDACTED", "rotated")))
	require.NoError(t, err)
	s.BeforePropose = func(context.Context, []byte) error {
		s.Commit(command.ChannelPut{Spec: rotated.Canonical()})
		return nil
	}
	s.call("PUT", editedPath, edited(shown, `"15s"`, `"5s"`)).problem(412, "precondition-failed")
	require.Equal(t, "rotated", s.storedWebhook().Headers["X-A"])
}

func TestAStaleEditGets412AndLearnsIfItsSpecIsAlreadyThere(t *testing.T) {
	s, shown := withSecrets(t)
	ifMatch, own := fmt.Sprint("If-Match: ", shown.ETag()), edited(shown, `"15s"`, `"5s"`)
	s.call("PUT", editedPath, own, ifMatch).ok(nil)
	for _, path := range []string{editedPath, editedPath + "?dry_run=1"} {
		require.Contains(t, s.call("PUT", path, own, ifMatch).problem(412, "precondition-failed").Detail, "an earlier attempt")
		for _, other := range []string{edited(shown), edited(shown, "x.example", "y.example")} {
			require.NotContains(t, s.call("PUT", path, other, ifMatch).problem(412, "precondition-failed").Detail, "an earlier attempt")
		}
	}
}

func TestADeleteWithIfMatchKeepsAChannelThatChangesBeforeItsCommit(t *testing.T) {
	s, shown := withSecrets(t)
	changed, err := spec.ParseJSON([]byte(edited(shown, "REDACTED", "rotated")))
	require.NoError(t, err)
	s.BeforePropose = func(context.Context, []byte) error {
		s.Commit(command.ChannelPut{Spec: changed.Canonical()})
		return nil
	}
	s.call("DELETE", editedPath, "", "If-Match: "+shown.ETag()).problem(412, "precondition-failed")
	s.get(editedPath).ok(nil)
}
