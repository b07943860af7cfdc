package deadletter

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"penstock/cluster/peer"
	"penstock/internal/limit/cores"
)

// recordsMethod asks an owner for the records of dead letters.
const recordsMethod peer.Method[recordsRequest, records] = "dlq.records"

type recordsRequest struct {
	// Channel, unless empty, is the only one whose records are returned. Package peerauth checks it against the caller's role.
	Channel string   `json:"channel"`
	IDs     []string `json:"ids"`
}

const (
	// recordsBytes is the size at which a response is cut off. Its last record may exceed the limit.
	recordsBytes = 1 << 20
	// recordsTimeout limits the wait for one response.
	recordsTimeout = 20 * time.Second
)

// records are the lines of a volume, and the ids of their dead letters.
type records struct {
	IDs   []string `json:"ids"`
	Lines []byte   `json:"lines"`
}

// Export writes the records of dead letters from their owner's volume, and returns their number. It leaves out those
// that were resolved meanwhile. It fails if the owner lacks the record of an open one, as just after a move. channel is
// that of all the ids, or "" if they are from several.
func (s *Service) Export(ctx context.Context, w io.Writer, owner, channel string, ids []string) (int, error) {
	if owner == "" {
		return 0, errors.New("an emitter with dead letters has no owner at the moment")
	}

	n := 0
	for ids = slices.Clone(ids); len(ids) > 0; {
		got, err := s.recordsOf(ctx, owner, recordsRequest{Channel: channel, IDs: ids})
		if err != nil {
			return n, fmt.Errorf("read the dead letters of node %s: %w", owner, err)
		}
		if _, err := w.Write(got.Lines); err != nil {
			return n, err
		}

		n += len(got.IDs)
		ids = slices.DeleteFunc(ids, func(id string) bool { return slices.Contains(got.IDs, id) })
		if len(got.Lines) < recordsBytes {
			break
		}
	}

	if slices.ContainsFunc(ids, func(id string) bool { return s.Find(id).Open }) {
		return n, fmt.Errorf("node %s lacks some records, because it has not written them yet or their files were removed", owner)
	}
	return n, nil
}

func (s *Service) recordsOf(ctx context.Context, owner string, q recordsRequest) (records, error) {
	// Release the CPU slot, so that a stalled owner does not hold up other requests.
	cores.Leave(ctx)

	ctx, cancel := context.WithTimeout(ctx, recordsTimeout)
	defer cancel()
	return recordsMethod.Call(ctx, s.deps.Cluster, owner, q)
}

func (s *Service) recordsHere(ctx context.Context, q recordsRequest) (records, error) {
	if q.Channel != "" {
		// This node may not have applied the newest dead letters yet, and would leave them out.
		if _, err := s.deps.Cluster.ReadIndex(ctx); err != nil {
			return records{}, fmt.Errorf("catch up with the log: %w", err)
		}
		q.IDs = slices.DeleteFunc(q.IDs, func(id string) bool { return s.deps.Machine.FindLetter(id).Letter.Channel != q.Channel })
	}

	found, lines, err := s.deps.Volume.Lines(ctx, q.IDs, recordsBytes)
	return records{IDs: found, Lines: lines}, err
}
