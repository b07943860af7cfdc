package node

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func (q queues) putSchema(fields string) (status int, body string) {
	text := `{"semantics":"at-least-once","order":"none",` + fields + `}`
	return q.nodes[0].request("PUT", "/v1/channels/c", "application/json", strings.NewReader(text))
}

func TestAMisreadSchemaIsRefusedUnlessItIsStoredAndIsThenReported(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		const split = `{"required":["a<b"],"properties":{"to":{"$ref":"place.json"}}}`
		isReported := func() bool {
			time.Sleep(time.Minute)
			_, status := q.nodes[0].request("GET", "/v1/status", "", nil)
			return strings.Contains(status, "schema-misread")
		}

		status, body := q.putSchema(`"schemas":{"urn:trip:2":` + split + `}`)
		require.Equal(t, http.StatusBadRequest, status)
		require.Contains(t, body, `schemas[urn:trip:2]: \"place.json\" is outside the schema`)

		q.operate("channels/c/restore", `{"id":"`+strings.Repeat("1", 32)+`","reason":"test","spec":`+
			`{"semantics":"at-least-once","order":"none","schema":`+split+`}}`)
		status, body = q.putSchema(`"type":"trip","schema":{"properties":{"to":{"$ref":"place.json"}},"required":["a<b"]}`)
		require.Equal(t, http.StatusOK, status, body)
		require.True(t, isReported())

		status, body = q.putSchema(`"schema":{"required":["a<b"]}`)
		require.Equal(t, http.StatusOK, status, body)
		require.False(t, isReported())
	})
}

func TestASchemaThatAnOlderNodeCannotCompileWaitsForTheSecondLevel(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		for _, schema := range []string{`{"pattern":"^(?!0)"}`, `{"$ref":"a.json","$defs":{"a":{"$id":"a.json"}}}`} {
			status, body := q.putSchema(`"schema":` + schema)
			require.Equal(t, http.StatusConflict, status, body)
			require.Contains(t, body, "needs feature level 2")
		}

		status, body := q.putSchema(`"schema":{"pattern":"^[^0]"}`)
		require.Equal(t, http.StatusCreated, status, body)
	}, pinnedToFirstLevel)
}
