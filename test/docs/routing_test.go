package docs

import (
	"encoding/json"
	"maps"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSendingAnExportAgainRunsAsPrinted(t *testing.T) {
	t.Parallel()
	section := sectionOf(t, "docs/guides/routing.md", "### Send an export again")
	skipCopies := regexp.MustCompile("`(!event.*)`").FindStringSubmatch(section)[1]

	const attributes = `{"specversion":"1.0","source":"/eu/","type":"paid","time":"2026-01-02T03:04:05.678Z",`
	events := []string{
		attributes + `"id":"json","subject":"s","partitionkey":"7","tries":3,"gift":false,"data":{"amount":5,"note":null}}`,
		attributes + `"id":"lines","data":{` + "\n" + `"amount":5}}`,
		attributes + `"id":"digits","data":{"order":1234567890123456789, "price":1.10,"data":"é","crc":"0"}}`,
		attributes + `"id":"digits-in-lines","data":[` + "\r\n" + `1234567890123456789]}`,
		attributes + `"id":"null","data":null}`,
		attributes + `"id":"binary","datacontenttype":"image/png","data_base64":"AP8K"}`,
		attributes + `"id":"text","datacontenttype":"text/plain","data":"héllo"}`,
		attributes + `"id":"empty","data_base64":""}`,
		attributes + `"id":"none"}`,
	}

	setup := `filter() {
			echo "channels: [{name: shop, semantics: at-most-once, order: none, emitters: [
				{name: fraud, kind: file, filter: '$1'}, {name: other, kind: file, filter: '$2'}]}]" > shop.yaml
			penstock channel apply -f shop.yaml --yes --ignore-trial
		}
		filter 'int(event.id) > 0' true
		curl -sS --fail-with-body 127.0.0.1:7070/v1/channels/shop/events -H 'Content-Type: application/cloudevents-batch+json' \
			-d '[` + strings.Join(events, ",") + `]'
		until [ "$(penstock dlq export | wc -l)" -eq ` + strconv.Itoa(len(events)) + ` ]; do sleep 0.2; done
		filter true '` + skipCopies + `'`

	// The first export fails because its file exists, and neither file of that earlier run may be sent.
	const leftovers = `echo '{"event":{"id":"stale","source":"s","type":"t"}}' | tee poison.ndjson > again.ndjson`

	out := runInTrialDirectory(t,
		`mkdir /tmp/penstock-try; cd /tmp/penstock-try; export PENSTOCK_ADDR=127.0.0.1:7070`,
		`penstock dev --nodes 1 --port-base 7070 --data data > dev.log 2>&1 &`,
		`until penstock health --ready; do sleep 0.2; done`,
		setup,
		leftovers, "{ "+bashOf(section)+"\n} || true",
		`rm poison.ndjson`, bashOf(section),
		`penstock tail shop --output json | sed 's/^/event /'`,
		`kill $(jobs -p); wait`)

	parse := func(text string) (event map[string]any) {
		decoder := json.NewDecoder(strings.NewReader(text))
		decoder.UseNumber()
		require.NoError(t, decoder.Decode(&event))
		maps.DeleteFunc(event, func(name string, _ any) bool { return strings.HasPrefix(name, "penstock") })
		return event
	}
	var want, stored []map[string]any
	for _, original := range events {
		again := parse(original)
		again["id"] = again["id"].(string) + "-again-fraud"
		want = append(want, parse(original), again)
	}
	for _, line := range regexp.MustCompile(`(?m)^event (.*)`).FindAllStringSubmatch(out, -1) {
		stored = append(stored, parse(line[1]))
	}
	require.ElementsMatch(t, want, stored)
}

func TestAnExportCanBeSentAgainToEachEmitterOfAChannel(t *testing.T) {
	t.Parallel()
	section := sectionOf(t, "docs/guides/routing.md", "### Send an export again")
	forOther := strings.NewReplacer("fraud", "other")

	// Each emitter's corrected filter skips the copies that are meant for the other one.
	skipCopies := regexp.MustCompile("`(!event.*)`").FindStringSubmatch(section)[1]
	setup := `filter() {
			echo "channels: [{name: shop, semantics: at-most-once, order: none, emitters: [
				{name: fraud, kind: file, filter: '$1'}, {name: other, kind: file, filter: '$2'}]}]" > shop.yaml
			penstock channel apply -f shop.yaml --yes --ignore-trial
		}
		filter 'int(event.id) > 0' 'int(event.id) > 0'
		curl -sS --fail-with-body 127.0.0.1:7070/v1/channels/shop/events -H 'Content-Type: application/cloudevents+json' \
			-d '{"specversion":"1.0","source":"/eu/","type":"paid","id":"a","data":1}'
		until [ "$(penstock dlq export | wc -l)" -eq 2 ]; do sleep 0.2; done
		filter '` + forOther.Replace(skipCopies) + `' '` + skipCopies + `'`

	out := runInTrialDirectory(t,
		`mkdir /tmp/penstock-try; cd /tmp/penstock-try; export PENSTOCK_ADDR=127.0.0.1:7070`,
		`penstock dev --nodes 1 --port-base 7070 --data data > dev.log 2>&1 &`,
		`until penstock health --ready; do sleep 0.2; done`,
		setup,
		bashOf(section), `rm poison.ndjson`, forOther.Replace(bashOf(section)),
		`until [ "$(penstock ledger shop --output json | grep -cE '"pending": ?0')" -eq 2 ]; do sleep 0.2; done`,
		`penstock ledger shop --output json`,
		`kill $(jobs -p); wait`)

	require.Len(t, regexp.MustCompile(`"delivered": ?1\b`).FindAllString(out, -1), 2, out)
}
