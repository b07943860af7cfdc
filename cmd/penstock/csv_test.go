package main

import (
	"encoding/csv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const hostileEvent = `{"specversion":"1.0","id":"=1+1","source":"/s","type":"t","penstockindex":7,"penstockordinal":2,"data":{"name":"Zoë, \"Z\""}}`

// csvRows runs a command with --output csv, and returns its rows by the names of the columns.
func csvRows(t *testing.T, f *fake, args ...string) (rows []map[string]string, stderr string) {
	t.Helper()
	code, out, stderr := cli(t, f, "", append(args, "-o", "csv")...)
	require.Zero(t, code, stderr)

	records, err := csv.NewReader(strings.NewReader(out)).ReadAll()
	require.NoError(t, err)
	for _, record := range records[1:] {
		row := map[string]string{}
		for i, name := range records[0] {
			row[name] = record[i]
		}
		rows = append(rows, row)
	}
	return rows, stderr
}

func TestListsOfEventsHaveTheirWholeDataInCSV(t *testing.T) {
	responses := map[string]string{
		"GET /v1/channels/orders/events":     hostileEvent + "\n",
		"GET /v1/channels/orders/events/7.2": `{"event":` + hostileEvent + `}`,
		"GET /v1/channels/orders/search":     `{"events":[{"position":"7.2","id":"=1+1","size":22,"preview":"{"}]}`,
		"GET /v1/channels/orders/delayed":    `{"events":[{"id":"d1","channel":"orders","position":"7.2","event_id":"=1+1"}]}`,
		"GET /v1/dlq":                        strings.Replace(letters, "order-7", "=1+1", 1),
	}

	for command, idColumn := range map[string]string{
		"tail orders -n 1": "id", "search orders word": "id", "dlq list": "event_id", "delayed list orders": "event_id",
	} {
		rows, _ := csvRows(t, newFake(t, responses), strings.Fields(command)...)
		require.Len(t, rows, 1, command)
		require.Equal(t, `{"name":"Zoë, \"Z\""}`, rows[0]["data"], command)
		require.Equal(t, "'=1+1", rows[0][idColumn], command)
	}
}

func TestCSVSaysIfDataIsMissing(t *testing.T) {
	rows, errs := csvRows(t, newFake(t, map[string]string{"GET /v1/dlq": letters, "GET /v1/channels/orders/events/7.2": `{}`}), "dlq", "list")
	require.Equal(t, "no such page", rows[0]["reason"])
	require.Contains(t, errs, "consumer role")
}

func TestDataOfEveryKindStaysDataInCSV(t *testing.T) {
	for members, want := range map[string][2]string{
		`"data":-5`: {"-5", ""},
		`"datacontenttype":"text/plain","data":"-5+cmd|x"`:   {"'-5+cmd|x", ""},
		`"datacontenttype":"text/plain","data":" \u200b@a"`:  {"' \u200b@a", ""},
		`"datacontenttype":"text/plain","data":"'a\nb"`:      {"''a\nb", ""},
		`"datacontenttype":"image/png","data_base64":"/wA="`: {"", "/wA="},
	} {
		line := `{"specversion":"1.0","id":"a","source":"/s","type":"t","penstockindex":7,` + members + "}\n"
		rows, _ := csvRows(t, newFake(t, map[string]string{"GET /v1/channels/c/events": line}), "tail", "c", "-n", "1")
		require.Equal(t, want, [2]string{rows[0]["data"], rows[0]["data_base64"]})
	}
}

func TestACommandWithoutCSVDoesNothing(t *testing.T) {
	f := newFake(t, nil)
	code, _, errs := cli(t, f, "", "dlq", "replay", "c/e", "--yes", "-o", "csv")
	require.Equal(t, exitUsage, code)
	require.Contains(t, errs, "dlq list")
	require.Empty(t, f.requests)
}
