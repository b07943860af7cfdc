package job

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"penstock/cluster"
	"penstock/node/storage/logread"
)

// entryMethod asks a member for one applied log entry. The peer frame has the CRC, and a new format needs a new
// name. The answer ends after first if the member's log begins above the index.
//
//	request  | index u64le |
//	answer   | first index of the member's log u64le | raft type 1 | data |
const entryMethod = "job.entry"

// clusterLog is this node's log, extended by the older entries of other members. A node that got its state from a
// snapshot has the log only from the floor on, but it may have to continue a job below the floor.
type clusterLog struct{ deps Deps }

// FirstIndex implements logread.Log. It leaves the limit to the horizon.
func (clusterLog) FirstIndex() (uint64, error) { return 0, nil }

// GetLog implements logread.Log. It returns a logread.GoneError only if no member has the entry.
func (l clusterLog) GetLog(index uint64, out *raft.Log) error {
	first, err := l.deps.Log.FirstIndex()
	if err != nil {
		return err
	}
	if index >= first || index < l.deps.Machine.Horizon() {
		return l.deps.Log.GetLog(index, out)
	}
	var unanswered error
	for _, m := range l.deps.Cluster.Members() {
		if m.ID == l.deps.NodeID {
			continue
		}
		answer, err := l.ask(m, index)
		switch {
		case err != nil:
			unanswered = fmt.Errorf("fetch entry %d from %s: %w", index, m.ID, err)
		case len(answer) > 8:
			*out = raft.Log{Index: index, Type: raft.LogType(answer[8]), Data: answer[9:]}
			return nil
		default:
			first = min(first, binary.LittleEndian.Uint64(answer))
		}
	}
	if unanswered != nil {
		return unanswered
	}
	return &logread.GoneError{Index: index, First: first}
}

func (l clusterLog) ask(m cluster.Member, index uint64) ([]byte, error) {
	if !m.Reachable { // otherwise every entry would wait for the timeout
		return nil, errors.New("it is unreachable")
	}
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	answer, err := l.deps.Cluster.Call(ctx, m.ID, entryMethod, binary.LittleEndian.AppendUint64(nil, index))
	if err == nil && len(answer) < 8 {
		err = fmt.Errorf("its answer has %d bytes, want at least 8", len(answer))
	}
	return answer, err
}

func (l clusterLog) serve(_ context.Context, _ string, body []byte) ([]byte, error) {
	if len(body) != 8 {
		return nil, fmt.Errorf("the request has %d bytes, want 8", len(body))
	}
	index := binary.LittleEndian.Uint64(body)
	if applied, _ := l.deps.Machine.Applied(); index > applied { // a later entry may not be committed
		return nil, fmt.Errorf("entry %d is not applied yet", index)
	}
	first, err := l.deps.Log.FirstIndex()
	answer := binary.LittleEndian.AppendUint64(nil, first)
	if err != nil || index < first {
		return answer, err
	}
	var entry raft.Log
	if err := l.deps.Log.GetLog(index, &entry); err != nil {
		return nil, err
	}
	return append(append(answer, byte(entry.Type)), entry.Data...), nil
}
