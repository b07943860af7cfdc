package node

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestAListOfScatteredRemindersTakesFewPagesAndMissesNone(t *testing.T) {
	const reminders, rareEvery = 6000, 500

	withTrueTime(t, 1, func(t *testing.T, q queues) {
		w := newBodies(t)
		other := strings.Replace(w.timed(atItsTime), `"name":"w"`, `"name":"x"`, 1)
		q.declare(inParts+`,"type_from":"/type"`, "", w.timed(atItsTime), other)

		var events []string
		for i, rank := range rand.New(rand.NewPCG(1, 1)).Perm(reminders) {
			kind := "common"
			if i%rareEvery == 0 {
				kind = "rare"
			}
			due := dueIn(time.Hour + time.Duration(rank)*time.Second)
			events = append(events, fmt.Sprintf(`{"type":%q,%s`, kind, due[1:]))
		}
		for chunk := range slices.Chunk(events, 1000) {
			q.operate("channels/c/events", "["+strings.Join(chunk, ",")+"]")
		}
		time.Sleep(5 * time.Second)

		list := func(query string) (all []apitype.DelayedEvent, pages int) {
			for after := ""; pages == 0 || after != ""; pages++ {
				page := ask[apitype.DelayedPage](q.nodes[0], "GET /v1/channels/c/delayed?"+query+"&after="+after, "")
				all, after = append(all, page.Events...), page.Next
			}
			return all, pages
		}

		all, pages := list("emitter=")
		require.Len(t, all, 2*reminders)
		require.True(t, slices.IsSortedFunc(all, func(a, b apitype.DelayedEvent) int { return a.DueAt.Compare(b.DueAt) }))
		require.Equal(t, 2, pages)

		rare := slices.DeleteFunc(slices.Clone(all), func(d apitype.DelayedEvent) bool { return d.EventType != "rare" })
		require.Len(t, rare, 2*reminders/rareEvery)
		for query, want := range map[string][]apitype.DelayedEvent{
			"limit=999": all, "type=rare": rare, "type=rare&limit=5": rare, "type=none": nil,
		} {
			got, _ := list(query)
			require.Equal(t, want, got, query)
		}

		_, pages = list("type=rare")
		require.Equal(t, 2, pages)
	})
}
