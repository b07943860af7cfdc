package main

import (
	"bytes"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// Every command must print JSON when a script asks for it.
func TestEmitterPauseAndResumePrintTheirResult(t *testing.T) {
	f := newFake(t, map[string]string{"POST /v1/emitters/orders/billing/pause": `{}`, "POST /v1/emitters/orders/billing/resume": `{}`})
	code, out, errs := cli(t, f, "", "emitter", "pause", "orders/billing", "-o", "json")
	require.Zero(t, code, errs)
	require.JSONEq(t, `{"channel":"orders","emitter":"billing","paused":true}`, out)
	code, out, errs = cli(t, f, "", "emitter", "resume", "orders/billing")
	require.Zero(t, code, errs)
	require.Equal(t, "resume  orders/billing  done\n", out)
}

func TestExportNeedsOneRequestToOneNode(t *testing.T) {
	const records = "{\"id\":\"a\",\"data\": 1.0}\n{\"id\":\"b\"}\n"
	f := newFake(t, map[string]string{"GET /v1/dlq/export": records})

	code, out, errs := cli(t, f, "", "dlq", "export")
	require.Zero(t, code, errs)
	require.Equal(t, records, out)
	require.Equal(t, []string{"GET /v1/dlq/export"}, f.requests)
}

func TestExportTakesParkedEvents(t *testing.T) {
	const records = "{\"id\":\"a\",\"state\":\"parked\"}\n"
	f := newFake(t, map[string]string{"GET /v1/dlq/export": records})

	code, out, errs := cli(t, f, "", "dlq", "export", "--state", "parked")
	require.Zero(t, code, errs)
	require.Equal(t, records, out)
}

func TestExportWithAnOwnerDownPrintsTheRestAndNamesWhatIsMissing(t *testing.T) {
	const list = `{"dead_letters":[{"id":"a","owner":"n1"},{"id":"b","owner":"n2"},{"id":"c","channel":"orders","emitter":"mail","owner":"n3"}]}`
	const a, b = "{\"id\":\"a\"}\n", "{\"id\":\"b\"}\n"

	for _, failure := range []string{"503 not-ready", a + `{"id":"c","da`} {
		nodeWith := func(own string) string {
			return newFake(t, map[string]string{"GET /v1/dlq": list, "GET /v1/dlq/export": failure, "GET /v1/dlq/export?all_nodes=0": own}).URL
		}

		code, out, errs := cli(t, nil, "", "dlq", "export", "--addr", nodeWith(a)+","+nodeWith(b))
		require.Equal(t, 1, code)
		require.Equal(t, a+b, out)
		require.Contains(t, errs, "missing: 1 dead letter of orders/mail on node n3")
	}
}

// A parked batch is listed under the id of its first event, but has a record for each. A script may discard all of them as soon as
// their export has succeeded.
func TestExportThatBreaksOffInAParkedBatchFails(t *testing.T) {
	const first = "{\"id\":\"a\",\"state\":\"parked\"}\n"

	for name, c := range map[string]struct {
		size     string
		complete bool
	}{
		"a whole batch":          {size: `"events":3`},
		"two events of a batch":  {size: `"events":3,"selected":2`},
		"only its first event":   {size: `"events":3,"selected":1`, complete: true},
		"a batch with one event": {size: `"events":1`, complete: true},
	} {
		t.Run(name, func(t *testing.T) {
			// The owner has died halfway, and the node that responds has no records of its own.
			f := newFake(t, map[string]string{
				"GET /v1/dlq":                    `{"dead_letters":[{"id":"a","channel":"orders","emitter":"mail","owner":"n3","state":"parked",` + c.size + `}]}`,
				"GET /v1/dlq/export":             first + `export incomplete: "read the dead letters of node n3"`,
				"GET /v1/dlq/export?all_nodes=0": "",
			})

			code, out, errs := cli(t, f, "", "dlq", "export")
			require.Equal(t, first, out)
			if c.complete {
				require.Zero(t, code, errs)
				return
			}
			require.Equal(t, exitFailed, code)
			require.Regexp(t, `possibly incomplete: the \d parked events of orders/mail on node n3`, errs)
		})
	}
}

// brieflyFullDisk fails one write, and accepts those before and after it.
type brieflyFullDisk struct {
	failingWrite int // counted from 1
	writes       int
}

func (d *brieflyFullDisk) Write(p []byte) (int, error) {
	d.writes++
	if d.writes == d.failingWrite {
		return 0, syscall.ENOSPC
	}
	return len(p), nil
}

// A script may discard the dead letters as soon as their export has succeeded.
func TestExportStopsAndFailsIfItCannotWriteARecord(t *testing.T) {
	const list = `{"dead_letters":[{"id":"a"},{"id":"b"}]}`
	const records = "{\"id\":\"a\"}\n{\"id\":\"b\"}\n"

	for name, c := range map[string]struct {
		fromAllNodes string
		failingWrite int
	}{
		"the first record":        {fromAllNodes: records, failingWrite: 1},
		"the last record":         {fromAllNodes: records, failingWrite: 2},
		"while it asks each node": {fromAllNodes: "503 not-ready", failingWrite: 1},
	} {
		t.Run(name, func(t *testing.T) {
			responses := map[string]string{"GET /v1/dlq": list, "GET /v1/dlq/export": c.fromAllNodes, "GET /v1/dlq/export?all_nodes=0": records}
			nodes := newFake(t, responses).URL + "," + newFake(t, responses).URL
			disk := &brieflyFullDisk{failingWrite: c.failingWrite}
			var errs bytes.Buffer
			a := &app{stdout: disk, stderr: &errs}

			code := a.run(t.Context(), []string{"dlq", "export", "--addr", nodes})

			require.Equal(t, 1, code)
			require.Equal(t, c.failingWrite, disk.writes, "nothing may follow a record that might be torn")
			require.Contains(t, errs.String(), syscall.ENOSPC.Error())
			require.NotContains(t, errs.String(), "missing", "no node is to blame")
		})
	}
}

func TestDeadLettersOfAnUnknownChannel(t *testing.T) {
	const unknown = "404 no-such-channel x"
	f := newFake(t, map[string]string{"GET /v1/dlq": unknown, "GET /v1/dlq/groups": unknown, "GET /v1/dlq/export": unknown})

	for _, command := range []string{"dlq typo", "dlq list typo", "dlq export typo"} {
		code, _, errs := cli(t, f, "", strings.Fields(command)...)
		require.Equal(t, exitFailed, code, command)
		require.Contains(t, errs, "no-such-channel", command)
	}
}

func TestAWrongSelectorFailsEvenIfNoEmitterHasEvents(t *testing.T) {
	f := newFake(t, map[string]string{"GET /v1/channels/orders/ledger": `{"emitters":[{"emitter":"billing"}]}`, "GET /v1/dlq": "400 bad-request x"})

	for _, command := range []string{"dlq replay", "dlq discard", "delayed cancel"} {
		code, _, errs := cli(t, f, "", strings.Fields(command+" orders --since 1h --until 2h --dry-run")...)
		require.Equal(t, exitFailed, code, command)
		require.Contains(t, errs, "bad-request", command)
		require.Equal(t, "GET /v1/dlq?channel=orders&limit=1&since=1h&until=2h", f.requests[len(f.requests)-1], command)
	}
}
