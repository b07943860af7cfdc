package spec

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAQueueRejectsSettingsThatItWouldIgnore(t *testing.T) {
	for more, want := range map[string]string{
		"start: latest":         "",
		"queue: {lease: 0s}":    "",
		"queue: {lease: 13h}":   "queue.lease",
		"queue: {name: a.b}":    "queue.name",
		"queue: {name: q.fifo}": "needs order",
		"queue: {per_key: 2}":   "per_key: needs order",
		"queue: {per_key: 11}":  "queue.per_key",
		"queue: {sqs: {attributes: {RedriveAllowPolicy: x}}}": "RedriveAllowPolicy: want JSON",
		"queue: {redrive: q}":           "another queue",
		"retry: {max_attempts: 0}":      "retry forever",
		"retry: {ttl: 1h}":              "retry.ttl: does not apply",
		"retry: {backoff: {min: 2s}}":   "retry.backoff: does not apply",
		"batch: {events: 2}":            "batch: does not apply",
		"concurrency: 1":                "concurrency: does not apply",
		"dead_letter: {max_retries: 1}": "max_retries: does not apply",
	} {
		all, err := ParseYAML([]byte("channels: [{name: c, semantics: at-least-once, order: none, emitters: [{name: q, kind: queue, " + more + "}]}]"))
		require.NoError(t, err)

		if want != "" {
			require.ErrorContains(t, all[0].Validate(), want)
			continue
		}

		require.NoError(t, all[0].Validate())
		stored, err := ParseJSON(all[0].Canonical())
		require.NoError(t, err)
		require.Equal(t, all[0], stored)
		require.Equal(t, 5, stored.Emitters[0].Retry.MaxAttempts)
	}
}

func TestAnAtMostOnceQueueGivesOutOneEventOfAKey(t *testing.T) {
	all, err := ParseYAML([]byte("channels: [{name: c, semantics: at-most-once, order: key, emitters: [{name: q, kind: queue, queue: {per_key: 2}}]}]"))
	require.NoError(t, err)
	require.ErrorContains(t, all[0].Validate(), "would be lost")
}
