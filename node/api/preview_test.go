package api

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

const previewPath = "/v1/channels/orders/preview"

func (s *surface) preview(path, request string) (all []string) {
	s.t.Helper()
	var out apitype.Previews
	s.call("POST", path, request).ok(&out)
	for _, p := range out.Previews {
		all = append(all, strings.TrimSpace(fmt.Sprint(p.Emitter, " ", p.Path, p.Data, p.Error)))
	}
	return all
}

func TestAPreviewTransformsTheLatestEventsThatAnEmitterSelects(t *testing.T) {
	searchable(t, func(t *testing.T, s *surface) {
		require.Equal(t, []string{`a /d{"n":4}`}, s.preview(previewPath,
			`{"emitters":[{"name":"a","filter":"data.n == 4","transform":"{\"n\": data.n}","path":"[event.id]"}]}`))
		require.Len(t, s.preview(previewPath, `{"emitters":[{"name":"a","transform":"event.id"}]}`), 3)
		require.Empty(t, s.preview(previewPath, `{}`), "no stored emitter has a transform")

		position := s.search("id=d").Events[0].Position
		require.Equal(t, []string{"a 1:5: the field typo is missing or null; if it is optional, write .?typo.orValue(…)"}, s.preview(previewPath,
			fmt.Sprintf(`{"position":"%s","emitters":[{"name":"a","filter":"false","transform":"data.typo"}]}`, position)))
	})
}

func TestAPreviewOfASampleNeedsNoChannel(t *testing.T) {
	searchable(t, func(t *testing.T, s *surface) {
		require.Equal(t, []string{`a ["paid",1.10]`}, s.preview("/v1/channels/new/preview",
			`{"emitters":[{"name":"a","transform":"[event.type, data.n]"}],"sample":{"type":"paid","data":{"n":1.10}}}`))
		require.Equal(t, []string{`a n=1.10`}, s.preview("/v1/channels/new/preview",
			`{"emitters":[{"name":"a","transform":"data","content_type":"application/x-www-form-urlencoded"}],"sample":{"data":{"n":1.10}}}`))
		s.call("POST", "/v1/channels/new/preview", `{}`).problem(404, "no-such-channel")
	})
}

func TestAPreviewSaysWhetherTheEmitterSelectsASample(t *testing.T) {
	searchable(t, func(t *testing.T, s *surface) {
		var out apitype.Previews
		s.call("POST", previewPath, `{"sample":{"type":"paid","data":{"n":"1"}},"emitters":[
			{"name":"selects","types":["paid"],"filter":"data.n == '1'"},
			{"name":"other-type","types":["refunded"]},
			{"name":"other-data","filter":"data.n == '2'"},
			{"name":"fails","filter":"data.n > 5"},
			{"name":"invalid","filter":"data.n ="}]}`).ok(&out)

		var filtered, failed []string
		for _, p := range out.Previews {
			require.JSONEq(t, `{"n":"1"}`, p.Data, "a caller that knows neither field still gets the data")
			if p.Filtered {
				filtered = append(filtered, p.Emitter)
			}
			if p.FilterError != "" {
				failed = append(failed, p.Emitter)
			}
		}
		require.Equal(t, []string{"other-type", "other-data"}, filtered)
		require.Equal(t, []string{"fails", "invalid"}, failed)
	})
}

func TestAPreviewRejectsBadRequestsAndBoundsItsResponse(t *testing.T) {
	searchable(t, func(t *testing.T, s *surface) {
		for request, want := range map[string]string{
			`{"sample":{}}`:                                   "sample.data",
			`{"sample":{"type":"a\nb","data":1}}`:             "sample: ",
			`{"sample":{"data":1},"position":"5.0"}`:          "not both",
			`{"emitters":[{"name":"A B"}]}`:                   "emitters[0].name",
			`{"emitters":[{"name":"a","filter":"data.n ="}]}`: "emitter a",
		} {
			require.Contains(t, s.call("POST", previewPath, request).problem(400, "bad-request").Detail, want)
		}
		s.call("POST", previewPath, `{"position":"999999.0"}`).problem(404, "not-found")

		emitter := `{"name":"a","transform":"[data, data, data]"}`
		var out apitype.Previews
		s.call("POST", previewPath, fmt.Sprintf(`{"sample":{"data":%q},"emitters":[%s%s]}`, strings.Repeat("x", 100<<10), strings.Repeat(emitter+",", 63), emitter)).ok(&out)
		require.True(t, out.Incomplete)
		require.Len(t, out.Previews, 8)
		require.True(t, out.Previews[0].Cut)
	})
}

func TestASampleForATestOfAnEmitterNeedsTheRoleProducer(t *testing.T) {
	s, tokens, _ := guarded(t)
	detail := s.call("POST", "/v1/emitters/orders/out/test", `{"sample":{"data":{}}}`, "Authorization: Bearer "+tokens["operator"]).problem(403, "forbidden").Detail
	require.Contains(t, detail, "producer")
}
