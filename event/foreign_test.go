package event

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestARecordKeepsNoDataAndEmptyDataApart(t *testing.T) {
	for _, c := range []struct {
		contentType, data string
		kind              DataKind
		want              string // the end of the structured event
	}{
		{"text/plain", "", DataNone, `"text/plain"}`},
		{"text/plain", "", DataBinary, `"text/plain","data":""}`},
		{"application/json", "", DataBinary, `"application/json","data_base64":""}`},
		{"application/json", "1", DataBinary, `"application/json","data":1}`},
		{"application/json", "{", DataBinary, `"application/octet-stream","data_base64":"ew=="}`},
	} {
		e := FromRecord(Event{ID: "1", Source: "/s", Type: "t", DataContentType: c.contentType, Data: []byte(c.data), DataKind: c.kind}, Limits{})
		var stored Event
		require.NoError(t, decodeEvent(appendEvent(nil, &e), &stored))
		require.Equal(t, `{"specversion":"1.0","id":"1","source":"/s","type":"t","datacontenttype":`+c.want, string(stored.AppendStructured(nil)))
	}
	require.Equal(t, DataNone, Invalid(Event{ID: "1"}, "too many headers").DataKind)
	require.Equal(t, DataBinary, Invalid(Event{ID: "1", DataKind: DataBinary}, "too many headers").DataKind)
}
