package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
)

func TestResponsesSurviveARollingRestartAndTheRemovalOfTheirOwner(t *testing.T) {
	t.Parallel()
	const letters, perRequest, parked = 10_000, 500, 3
	u := startUpgradeBetween(t, binary, binary)

	u.destination.failWith("dead/hook", http.StatusUnprocessableEntity)
	u.apply("dead", unordered, u.webhook("dead/hook", oneAttempt))
	for first := 0; first < letters; first += perRequest {
		u.send("dead", numbered(first, first+perRequest, failing))
	}

	u.destination.failWith("keys/hook", http.StatusUnprocessableEntity)
	u.apply("keys", `"semantics":"at-least-once","order":"key","key_from":["/n"]`, u.webhook("keys/hook", oneAttempt))
	u.send("keys", numbered(0, parked, failing))

	u.awaitLedger("dead/hook", apitype.LedgerRow{Dead: letters})
	u.awaitLedger("keys/hook", apitype.LedgerRow{Pending: parked, Parked: parked})

	// A new response would hide a lost one.
	u.destination.repair("dead/hook")
	u.destination.repair("keys/hook")

	deadLetters := apitype.Selector{Channel: "dead"}
	parkedEvents := apitype.Selector{Channel: "keys", State: "parked"}

	for _, p := range u.nodes {
		u.restart(p, u.next)
	}
	require.Greater(t, u.ledgerOf("dead").Emitters[0].Epoch, u.firstEpochs["dead"], "the emitter has not moved")
	u.awaitResponses(u.nodes[0], deadLetters, letters)
	u.awaitResponses(u.nodes[0], parkedEvents, parked)

	// The page of an event in the console shows the same.
	for _, path := range []string{"/v1/dlq/" + u.awaitLetters("keys", "parked", parked)[0].ID, "/v1/events/" + eventID(0) + "?channel=keys"} {
		u.eventually("the response in "+path, func() error {
			_, body := u.nodes[0].do(http.MethodGet, path, "", nil)
			return mustContain(body, rejectionText)
		})
	}

	owner := u.byID(u.ledgerOf("dead").Emitters[0].Owner)
	newcomer := u.add("n4")
	u.start(newcomer, u.next)
	owner.cli("join", newcomer.ID, "--voter")
	newcomer.cli("remove", owner.ID)
	owner.WaitExit()
	u.awaitResponses(newcomer, deadLetters, letters)
	u.awaitResponses(newcomer, parkedEvents, parked)
}

// awaitResponses waits until an export has that many records, each with the response to its own event.
func (u *upgrade) awaitResponses(p *process, s apitype.Selector, want int) {
	u.t.Helper()
	u.eventually("the responses of "+s.Channel, func() error {
		export, err := u.export(p, s)
		if err != nil {
			return err
		}
		require.Equal(u.t, want, strings.Count(export, "\n"), "an export that succeeds is complete")

		explained := 0
		for line := range strings.Lines(export) {
			var r struct {
				Cause    string
				Event    struct{ ID string }
				Attempts []struct{ Response string }
			}
			if err := json.Unmarshal([]byte(line), &r); err != nil {
				return err
			}

			response := rejectionText + " " + strings.TrimPrefix(r.Event.ID, "event-")
			if len(r.Attempts) > 0 && strings.TrimSpace(r.Attempts[0].Response) == response && !strings.Contains(r.Cause, "rebuilt") {
				explained++
			}
		}
		if explained != want {
			return fmt.Errorf("%d of %d records have their response", explained, want)
		}
		return nil
	})
}

// export may fail while an emitter's records are on their way to its new owner. If it fails halfway, its last line must say so.
func (u *upgrade) export(p *process, s apitype.Selector) (string, error) {
	u.t.Helper()
	var out strings.Builder
	err := p.Client().Export(u.t.Context(), client.DeadLetterFilter{Selector: s}, &out)
	text := out.String()

	if err != nil && text != "" {
		lastLine := text[strings.LastIndex(text, "\n")+1:]
		require.Regexp(u.t, "^export incomplete: ", lastLine, "the export has failed: %v", err)
	}
	return text, err
}
