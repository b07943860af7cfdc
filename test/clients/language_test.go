package clients

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
)

// The scripts check what only their language has, such as exceptions in callbacks. The id of a request's first event
// chooses the response.
func TestTheLibrariesSurviveTheTrapsOfTheirLanguages(t *testing.T) {
	systems.Only(t)
	scripts := map[string]string{
		"python":     "PYTHONPATH=../../client/python /usr/bin/python3 -B testdata/traps.py",
		"typescript": "node testdata/traps.js",
	}
	inParallel(t, func(t *testing.T, language string) {
		var seen sync.Map
		s := newScripted(t, 1, func(c *call) {
			switch _, again := seen.LoadOrStore(c.ids[0], true); {
			case strings.HasPrefix(c.ids[0], "held"):
				<-c.request.Context().Done()
			case strings.HasPrefix(c.ids[0], "repeated") && !again:
				c.reject(apitype.Problem{Status: 503, Type: apitype.KindNoLeader})
			default:
				c.commit()
			}
		})
		bash(t, ".", fmt.Sprintf("ADDRESS=%s %s", s.addresses[0], scripts[language]))
	}, "python", "typescript")
}
