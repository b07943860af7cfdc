package api

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
)

// actsOnEvents reports whether a request has a field that chooses events or their destination. It goes by the fields, so
// that a new route is tested without being listed.
func actsOnEvents(request reflect.Type) bool {
	return request != nil && slices.ContainsFunc(reflect.VisibleFields(request), func(f reflect.StructField) bool {
		return slices.Contains([]string{"Selector", "PendingSelector", "IDs", "Rate"}, f.Name)
	})
}

// emptyValues returns the ways to write an empty value of a type in JSON.
func emptyValues(of reflect.Type) []string {
	switch {
	case of == reflect.TypeFor[apitype.Position]():
		return []string{`null`, `""`, `"0"`, `"0.0"`, `"0.7"`}
	case of.Kind() == reflect.Slice:
		return []string{`null`, `[]`, `[""]`, `["a",null]`}
	}
	return []string{`null`, `""`, `0`, `-0`, `0.0`, `0e0`, `[]`, `{}`}
}

func TestEveryActionOnEventsRejectsAnEmptyFieldByName(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.DeadLetters("n1", 1)

		// With a separate trail, any new entry in the log is an effect of a request.
		s.rewire(func(d *Deps) { d.Audit = new(trail) })
		before := s.Applied()

		actions := slices.DeleteFunc(slices.Clone(s.api.routes), func(r route) bool { return !actsOnEvents(r.handle.request.json) })
		require.Len(t, actions, 7)

		for _, r := range actions {
			path := strings.NewReplacer("POST ", "", "{channel}", "c", "{emitter}", "e").Replace(r.pattern)
			for _, f := range reflect.VisibleFields(r.handle.request.json) {
				key, _, _ := strings.Cut(f.Tag.Get("json"), ",")
				if f.Anonymous || key == "reason" {
					continue
				}

				for _, value := range emptyValues(f.Type) {
					for _, spelling := range []string{key, strings.ToUpper(key)} {
						body := fmt.Sprintf(`{"reason":"r", %q: %s }`, spelling, value)
						got := s.call("POST", path, body)
						require.Equal(t, 400, got.code, "%s %s", path, body)
						require.Regexp(t, "(?i)"+key+`(:|\[| ")`, got.problem(400, "bad-request").Detail, "%s %s", path, body)
					}
				}
			}

			s.call("POST", path, `null`).problem(400, "bad-request")
		}
		require.Equal(t, before, s.Applied())
	})
}

func TestAnActionOnEventsAcceptsFalseAndAnEmptyReason(t *testing.T) {
	s := newSurface(t)
	s.DeadLetters("n1", 1)

	for _, field := range []string{`"force":false`, `"reason":""`, `"Reason":null`} {
		s.call("POST", "/v1/jobs", `{"kind":"dead_letters","channel":"c","emitter":"e","dry_run":true,`+field+`}`).ok(new(apitype.JobPreview))
	}
}

func TestASelectorOfDeadLettersRejectsAPatternAsAName(t *testing.T) {
	s := newSurface(t)
	s.DeadLetters("n1", 1)

	for _, field := range []string{"channel", "emitter"} {
		for _, path := range []string{"/v1/dlq", "/v1/dlq/groups", "/v1/dlq/export"} {
			require.Contains(t, s.get(path+"?"+field+"=c*").problem(400, "bad-request").Detail, field+` "c*"`)
		}
	}

	s.call("POST", "/v1/dlq/discard/selected", `{"channel":"c*","emitter":"e","reason":"r"}`).problem(400, "bad-request")
	s.call("POST", "/v1/jobs", `{"channel":"c*","emitter":"e","kind":"dead_letters"}`).problem(400, "bad-request")
}
