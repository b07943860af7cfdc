package pluginsink

import (
	"encoding/json"
	"testing"

	cloudevents "github.com/cloudevents/sdk-go/v2/event"
	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/plugin"
)

func TestTheCloudEventsSDKReadsAnEventThatWentThroughTheProtocol(t *testing.T) {
	for _, e := range []event.Event{
		{DataKind: event.DataNone},
		{DataKind: event.DataJSON, DataContentType: "application/json", Data: []byte(`{"a":1.50}`)},
		{DataKind: event.DataText, DataContentType: "text/plain", Data: []byte("two\nlines")},
		{DataKind: event.DataBinary, DataContentType: "image/png", Data: []byte{0, 0xff}},
	} {
		e.ID, e.Source, e.Type = `"é\`, "/s", "t"
		e.Extensions = []event.Extension{
			{Name: "b", Value: "true", Kind: event.ExtensionBoolean}, {Name: "n", Value: "7", Kind: event.ExtensionInteger}, {Name: "s", Value: "7"},
		}
		var out plugin.Event
		setEvent(&out, &e)
		line, err := out.AppendJSON(nil)
		require.NoError(t, err)
		var got cloudevents.Event
		require.NoError(t, json.Unmarshal(line, &got))
		require.Equal(t, e.ID, got.ID())
		require.Equal(t, e.Data, got.Data())
		require.Equal(t, map[string]any{"b": true, "n": int32(7), "s": "7"}, got.Extensions())
	}
}
