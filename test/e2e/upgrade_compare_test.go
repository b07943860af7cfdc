package e2e

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/wait"
)

// mayDiffer matches the paths of the values that may change in an upgrade. A path is the name of a document, followed by
// the keys that lead to the value. If a release changes a value on purpose, add it here and to CHANGELOG.md, and remove it
// again after that release.
var mayDiffer = regexp.MustCompile(strings.Join([]string{
	// Any restart moves emitters, and adds entries to the log.
	`/(owner|epoch|node|applied_index|to_index|next)$`,
	// These are estimates, or only in the memory of an emitter's owner.
	`/(outage|recent_attempts|next_attempt|next_attempt_at|last_response)$`,
	`/dedup/full$`,
	`^parked letter .*/failures$`,
	// A webhook's destination has lost the path of its URL.
	`/destination$`,
	// The command lists parked events among the dead letters.
	`^penstock dlq list .*/parked$`,
}, "|"))

// responsesOf matches the paths of the destination's responses to a channel's dead letters. A backup doesn't have them, and a
// node of 0.3.0 prunes them when their emitter moves.
func responsesOf(channel string) *regexp.Regexp {
	return regexp.MustCompile(`^(export|dead letter) of ` + channel + `/(.*/)?(cause|crc|firstFailedAt|attempts|failures)$`)
}

// watched is a document that must be the same before and after the upgrade, apart from new fields.
type watched struct {
	name string
	read func() (any, error) // returns decoded JSON
}

func (u *upgrade) watch(name string, read func() (any, error)) {
	u.watched = append(u.watched, watched{name: name, read: read})
}

// watchAPI watches the response to a GET. It isn't decoded into the client's types, which would hide a field that is gone.
func (u *upgrade) watchAPI(name, path string) {
	u.watch(name, func() (any, error) { return u.get(path) })
}

// watchCommand watches the JSON output of a command, from the command line of the build that runs at the time.
func (u *upgrade) watchCommand(args ...string) {
	u.watch("penstock "+strings.Join(args, " "), func() (any, error) {
		out, err := u.output(u.running(), u.addresses(), append([]string{"-o", "json"}, args...)...)
		if err != nil {
			return nil, err
		}
		return decodeDocuments(out)
	})
}

// watchChannel watches what every channel has.
func (u *upgrade) watchChannel(channel string) {
	path := "/v1/channels/" + channel
	u.watchAPI("spec of "+channel, path+"?stale=0")
	u.watchAPI("ledger of "+channel, path+"/ledger")
	u.watchAPI("offsets of "+channel, path+"/offsets")
	u.watchAPI("events of "+channel, path+"/events.json?accepted=1&limit=500")
	for _, state := range []string{"dead", "poison", "parked"} {
		u.watchAPI(state+" events of "+channel, "/v1/dlq?events=1&limit=500&channel="+channel+"&state="+state)
	}
}

// watchEvent watches the explanation of what has happened to an event.
func (u *upgrade) watchEvent(channel string, n int) {
	u.watchAPI(eventID(n)+" of "+channel, "/v1/events/"+eventID(n)+"?channel="+channel)
}

func (u *upgrade) get(path string) (any, error) {
	status, body := u.nodes[0].do(http.MethodGet, path, "", nil)
	if status != http.StatusOK {
		return nil, fmt.Errorf("GET %s: %d %s", path, status, body)
	}
	return decodeDocuments([]byte(body))
}

// decodeDocuments decodes one JSON document, or several into a list.
func decodeDocuments(text []byte) (any, error) {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()

	var all []any
	for {
		var document any
		err := decoder.Decode(&document)
		switch {
		case errors.Is(err, io.EOF) && len(all) == 1:
			return all[0], nil
		case errors.Is(err, io.EOF):
			return all, nil
		case err != nil:
			return nil, err
		}
		all = append(all, document)
	}
}

// keyedBy turns a list of objects into a map, so that it may grow or change its order.
func keyedBy(field string, list any) map[string]any {
	byKey := map[string]any{}
	for _, item := range list.([]any) {
		byKey[fmt.Sprint(item.(map[string]any)[field])] = item
	}
	return byKey
}

// readAudit returns the finished records of the audit trail, by their numbers.
func (u *upgrade) readAudit() (any, error) {
	page, err := u.get("/v1/audit?limit=1000")
	if err != nil {
		return nil, err
	}

	records := keyedBy("seq", page.(map[string]any)["records"])
	maps.DeleteFunc(records, func(_ string, record any) bool { return record.(map[string]any)["open"] == true })
	return records, nil
}

// recording has the watched documents by their names.
type recording map[string]any

func (u *upgrade) readWatched() (recording, error) {
	all := recording{}
	for _, w := range u.watched {
		document, err := w.read()
		if err != nil {
			return nil, fmt.Errorf("%s: %w", w.name, err)
		}
		all[w.name] = document
	}
	return all, nil
}

// record reads the watched documents, once the last outcomes are committed and they no longer change.
func (u *upgrade) record() (r recording) {
	u.t.Helper()
	u.watch("audit", u.readAudit)

	wait.For(u.t, "a state that has come to rest", func() (err error) {
		u.checkSameState()
		if r, err = u.readWatched(); err != nil {
			return err
		}
		return u.compareWith(r)
	})
	return r
}

// checkUnchanged requires that all nodes have the same state, and that it has everything that was recorded.
func (u *upgrade) checkUnchanged(before recording) {
	u.t.Helper()
	u.checkSameState()

	// Some documents are incomplete until the owners of the emitters have started.
	wait.For(u.t, "all that was recorded before the upgrade", func() error { return u.compareWith(before) })
}

func (u *upgrade) compareWith(before recording) error {
	now, err := u.readWatched()
	if err != nil {
		return err
	}

	ignored := []*regexp.Regexp{mayDiffer}
	for channel := range u.firstEpochs {
		if !u.keepsResponses(channel) {
			ignored = append(ignored, responsesOf(channel))
		}
	}

	var found []string
	for _, name := range slices.Sorted(maps.Keys(before)) {
		found = append(found, differences(name, before[name], now[name], ignored)...)
	}
	if len(found) > 0 {
		const shown = 30
		return fmt.Errorf("%d differences:\n%s", len(found), strings.Join(found[:min(len(found), shown)], "\n"))
	}
	return nil
}

// keepsResponses reports whether nothing can have removed the responses to a channel's dead letters.
func (u *upgrade) keepsResponses(channel string) bool {
	u.noteMoves()
	return !u.isRestored && !u.mayBePruned[channel]
}

// noteMoves marks the channels whose first emitter has moved while a node runs 0.3.0. Call it before such a node stops.
func (u *upgrade) noteMoves() {
	runsPrevious := func(p *process) bool { return p.Binary == u.previous.path }
	if u.previous.level > 1 || !slices.ContainsFunc(u.nodes, runsPrevious) {
		return
	}

	for channel, first := range u.firstEpochs {
		if !u.mayBePruned[channel] && u.ledgerOf(channel).Emitters[0].Epoch != first {
			u.mayBePruned[channel] = true
		}
	}
}

// differences describes each value of before that after lacks or has changed.
func differences(path string, before, after any, ignored []*regexp.Regexp) (found []string) {
	if slices.ContainsFunc(ignored, func(pattern *regexp.Regexp) bool { return pattern.MatchString(path) }) {
		return nil
	}

	switch before := before.(type) {
	case map[string]any:
		if after, ok := after.(map[string]any); ok {
			for _, key := range slices.Sorted(maps.Keys(before)) {
				found = append(found, differences(path+"/"+key, before[key], after[key], ignored)...)
			}
			return found
		}
	case []any:
		if after, ok := after.([]any); ok && len(after) == len(before) {
			for i := range before {
				found = append(found, differences(fmt.Sprint(path, "/", i), before[i], after[i], ignored)...)
			}
			return found
		}
	}

	if reflect.DeepEqual(before, after) {
		return nil
	}
	return []string{fmt.Sprintf("%s: was %.200s, is %.200s", path, fmt.Sprint(before), fmt.Sprint(after))}
}

// checkApplyChangesNothing applies the files of all channels again, as a deployment pipeline does.
func (u *upgrade) checkApplyChangesNothing() {
	u.t.Helper()
	readSpecs := func() (specs any) {
		wait.For(u.t, "the specs", func() (err error) {
			specs, err = u.get("/v1/channels?stale=0")
			return err
		})
		return map[string]any{"channels": keyedBy("name", specs.(map[string]any)["channels"])}
	}

	before := readSpecs()
	u.mustRun(u.running(), "channel", "apply", "-f", u.channelFiles)
	require.Empty(u.t, differences("second apply", before, readSpecs(), []*regexp.Regexp{mayDiffer}))
}
