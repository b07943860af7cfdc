package node

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

const onlyQueueQ = `{"name":"q","kind":"queue"}`

// previewChange makes a dry run for the channel that declare has created.
func (q queues) previewChange(channel, emitters string) apitype.ChannelPreview {
	if !strings.Contains(channel, `"semantics"`) {
		channel += `,"semantics":"at-least-once"`
	}
	return ask[apitype.ChannelPreview](q.nodes[0], "PUT /v1/channels/c?dry_run=1", `{`+channel+`,"emitters":[`+emitters+`]}`)
}

func TestAChangeSaysIfNewEventsWillWaitForTheBacklog(t *testing.T) {
	t.Setenv("PENSTOCK_SECRET_HOOK", "a secret")
	const (
		none      = `"order":"none"`
		total     = `"order":"total"`
		byA       = `"order":"key","key_from":["/a"]`
		byB       = `"order":"key","key_from":["/b"]`
		inbound   = `"order":"key","on_missing_key":"unordered","inbound":{"scheme":"github","secrets":["${env:PENSTOCK_SECRET_HOOK}"],"key":{"field":%q}}`
		draining  = `{"name":"q","kind":"queue","draining":true}`
		successor = `,{"name":"next","kind":"stdout"}`
	)

	for name, c := range map[string]struct {
		before, after, emitters string
		warns                   bool
	}{
		"total to key":           {total, byA, onlyQueueQ, true},
		"none to key":            {none, byA, onlyQueueQ, true},
		"key_from":               {byA, byB, onlyQueueQ, true},
		"key_from removed":       {byA, `"order":"key"`, onlyQueueQ, true},
		"split under key_from":   {byA, byA + `,"split":"/items"`, onlyQueueQ, true},
		"inbound.key":            {fmt.Sprintf(inbound, "/a"), fmt.Sprintf(inbound, "/b"), onlyQueueQ, true},
		"successor":              {byA, byA, draining + successor, true},
		"successor in total":     {total, total, draining + successor, true},
		"total to key, draining": {total, byA, draining, true},

		"unrelated":           {byA, byA + `,"silent_after":"1h"`, onlyQueueQ, false},
		"key to total":        {byA, `"order":"total","key_from":["/b"]`, onlyQueueQ, false},
		"key to none":         {byA, none, onlyQueueQ, false},
		"none to total":       {none, total, onlyQueueQ, false},
		"key_from, draining":  {byA, byB, draining, false},
		"further emitter":     {byA, byA, onlyQueueQ + successor, false},
		"unordered successor": {none, none, draining + successor, false},
	} {
		t.Run(name, func(t *testing.T) {
			withQueues(t, 1, func(t *testing.T, q queues) {
				warns := func() bool {
					return strings.Contains(fmt.Sprint(q.previewChange(c.after, c.emitters).Warnings), "to keep the order")
				}

				q.declare(c.before, "")
				require.False(t, warns(), "nothing is waiting")

				q.operate("channels/c/events", `{"a":1,"b":2}`)
				require.Equal(t, c.warns, warns())
			})
		})
	}
}

func TestAChangeToSkipWarnsOfParkedEvents(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		const skips = keyedByK + `,"on_key_failure":"skip"`
		q.declare(keyedByK, `"retry":{"max_attempts":1},`+untransformed)
		q.acceptTwoOfOneKey()
		require.NotContains(t, fmt.Sprint(q.previewChange(skips, onlyQueueQ).Warnings), "overtake")

		q.fail(firstOfKey)
		require.Contains(t, fmt.Sprint(q.previewChange(skips, onlyQueueQ).Warnings), "1 parked event")
		require.NotContains(t, fmt.Sprint(q.previewChange(keyedByK, onlyQueueQ).Warnings), "overtake")
	})
}

func TestAShorterDelayKeepsTheOrder(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare(keyedByK, `"delay":"1h",`+untransformed)
		q.operate("channels/c/events", firstOfKey)
		require.NotContains(t, fmt.Sprint(q.previewChange(keyedByK, onlyQueueQ).Warnings), "overtake")

		q.declare(keyedByK, untransformed)
		q.operate("channels/c/events", secondOfKey)
		q.ack(q.gets(30, firstOfKey)...)
		q.gets(30, secondOfKey)
	})
}
