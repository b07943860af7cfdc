package review

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func decoded[T any](t *testing.T, text string) (value T) {
	require.NoError(t, json.Unmarshal([]byte(text), &value))
	return value
}

func TestOnlyALikelyMistakeIsRefused(t *testing.T) {
	for preview, want := range map[string][]Kind{
		`{"changes":[{"path":"emitters[a]","to":{}},{"path":"emitters[b].filter","from":"true"}]}`: nil,
		`{"changes":[{"path":"emitters[a]","from":{}},{"path":"emitters[b]","from":{}}]}`:          {RemovesEmitters},
		`{"changes":[{"path":"sources[a]","from":{}}],"trial_failed":true}`:                        {RemovesSources, FailsTrial},
	} {
		var kinds []Kind
		for _, refusal := range Refusals(decoded[apitype.ChannelPreview](t, preview)) {
			kinds = append(kinds, refusal.Kind)
		}
		require.Equal(t, want, kinds, preview)
	}
}

func TestAShorterDelayIsARiskOnlyForAnEmitterWithPendingEvents(t *testing.T) {
	preview := decoded[apitype.ChannelPreview](t, `{"changes":[
		{"path":"emitters[busy].delay","from":"24h","to":"1h"},
		{"path":"emitters[idle].delay","from":"24h","to":"1h"},
		{"path":"emitters[later].delay","from":"1h","to":"24h"}]}`)
	ledger := decoded[apitype.Ledger](t, `{"channel":"c","emitters":[
		{"emitter":"busy","pending":3},{"emitter":"idle"},{"emitter":"later","pending":5}]}`)

	require.True(t, Reschedules(preview))
	require.Equal(t, []Risk{{3, "c/busy: 3 events may be sent at once, unless expire_after discards them"}}, Rescheduled(preview, ledger))
}
