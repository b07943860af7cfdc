package client

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"penstock/client/apitype"
)

// settled are the changes that say what shall be.
var settled = map[string]func(*Client) error{
	"PutChannel": func(c *Client) error {
		_, err := c.PutChannel(ctx, "c", json.RawMessage(`{"name":"c"}`), PutOptions{})
		return err
	},
	"DeleteChannel": func(c *Client) error { return errorOf(c.DeleteChannel(ctx, "c", DeleteOptions{})) },
	"SetMember":     func(c *Client) error { return c.SetMember(ctx, "n4", "nonvoter") },
	"DemoteMember":  func(c *Client) error { return c.DemoteMember(ctx, "n4", MemberOptions{}) },
	"RemoveMember":  func(c *Client) error { _, err := c.RemoveMember(ctx, "n4", MemberOptions{}); return err },
}

// noOutcome are ways in which a node leaves it open whether a change was made.
var noOutcome = map[string]http.HandlerFunc{
	"connection lost": cut,
	"504":             func(w http.ResponseWriter, _ *http.Request) { problem(w, 504, "unknown-outcome", "x") },
	"a proxy's 502":   func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "bad gateway", http.StatusBadGateway) },
	"response cut": func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "100")
		_, _ = w.Write([]byte(`{"name":`))
	},
}

func TestAChangeThatMayBeMadeAgainIsMadeAtTheNextNode(t *testing.T) {
	ok := serve(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"name":"c","index":4,"version":2}`) })
	for what, change := range settled {
		for how, h := range noOutcome {
			t.Run(what+" "+how, func(t *testing.T) {
				bad, before := serve(t, h), ok.hits.Load()
				noError(t, change(connect(t, bad.URL, ok.URL)))
				equal(t, 1, bad.hits.Load())
				equal(t, before+1, ok.hits.Load())
			})
		}
	}
}

// Asking the others would only add their troubles, such as a timeout, to each attempt of a long wait.
func TestTheLeadersNotYetIsNotTriedAtTheNextNode(t *testing.T) {
	for _, kind := range []string{apitype.KindNotYet, apitype.KindUnknownNode} {
		waiting := serve(t, func(w http.ResponseWriter, _ *http.Request) { problem(w, 503, kind, "wait") })
		next := serve(t, cut)

		err := connect(t, waiting.URL, next.URL).SetMember(ctx, "n4", "voter")
		holds(t, Retryable(err) && !Unknown(err), err)
		equal(t, 0, next.hits.Load())
	}
}

func TestAnUnknownOutcomeStaysUnknownWhateverALaterNodeRejects(t *testing.T) {
	lost := serve(t, cut)
	electing := serve(t, func(w http.ResponseWriter, _ *http.Request) { problem(w, 503, "no-leader", "electing") })
	rejects := serve(t, func(w http.ResponseWriter, _ *http.Request) { problem(w, 409, "conflict", "no") })
	for what, change := range settled {
		for _, nodes := range [][]string{
			{lost.URL, rejects.URL}, {lost.URL, electing.URL}, {electing.URL, lost.URL}, {lost.URL, dead(t)}, {dead(t), lost.URL},
		} {
			err := change(connect(t, nodes...))
			holds(t, Unknown(err), what, err)
			holds(t, Retryable(err), what, err)
		}
		err := change(connect(t, rejects.URL, lost.URL))
		holds(t, !Unknown(err), "a rejection is final", what, err)
	}
}

func TestAChannelThatIsGoneAfterAnUnknownOutcomeIsDeleted(t *testing.T) {
	none := serve(t, func(w http.ResponseWriter, _ *http.Request) { problem(w, 404, "no-such-channel", "none") })
	lost := serve(t, cut)
	noError(t, errorOf(connect(t, lost.URL, none.URL).DeleteChannel(ctx, "c", DeleteOptions{})))
	holds(t, NotFound(errorOf(connect(t, none.URL).DeleteChannel(ctx, "c", DeleteOptions{}))), "with nothing sent before it is an error")
}

func TestAnOwnChangeIsNotReportedAsThatOfSomebodyElse(t *testing.T) {
	changed := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("If-Match") == `"4-2"` {
			problem(w, 412, "precondition-failed", "changed")
		}
	})
	lost, o, body := serve(t, cut), PutOptions{IfMatch: apitype.Channel{Index: 4, Version: 2}.ETag()}, json.RawMessage(`{}`)
	_, err := connect(t, changed.URL).PutChannel(ctx, "c", body, o)
	holds(t, ChangedMeanwhile(err), err)
	holds(t, ChangedMeanwhile(errorOf(connect(t, changed.URL).DeleteChannel(ctx, "c", DeleteOptions{IfMatch: o.IfMatch}))))
	_, err = connect(t, lost.URL, changed.URL).PutChannel(ctx, "c", body, o)
	holds(t, !ChangedMeanwhile(err) && Unknown(err) && strings.Contains(err.Error(), "perhaps by this call"), err)
	_, err = connect(t, lost.URL, changed.URL).PreviewChannel(ctx, "c", body, o)
	holds(t, ChangedMeanwhile(err), "a dry run changes nothing", err)
}

// errorOf drops the result of a call.
func errorOf[T any](_ T, err error) error { return err }
