package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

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

	for _, p := range u.nodes {
		u.restart(p, u.next)
	}
	require.Greater(t, u.ledgerOf("dead").Emitters[0].Epoch, u.firstEpochs["dead"], "the emitter has not moved")
	u.awaitResponses(u.nodes[0], "channel=dead", letters)
	u.awaitResponses(u.nodes[0], "channel=keys&state=parked", parked)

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
	u.awaitResponses(newcomer, "channel=dead", letters)
	u.awaitResponses(newcomer, "channel=keys&state=parked", parked)
}

// awaitResponses waits until an export has that many records, each with the response to its own event.
func (u *upgrade) awaitResponses(p *process, query string, want int) {
	u.t.Helper()
	u.eventually("the responses of "+query, func() error {
		status, export := p.do(http.MethodGet, "/v1/dlq/export?"+query, "", nil)
		if status != http.StatusOK {
			return fmt.Errorf("%d %s", status, export)
		}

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
