package command

import "penstock/fsm/internal/wire"

// MaxRemovedNodes bounds the names in RemovedNodes.
const MaxRemovedNodes = 1024

// maxNodeName is the length of the longest node id.
const maxNodeName = 63

// RemovedNodes replaces the list of the cluster's former members.
type RemovedNodes struct{ Names []string }

// Kind implements Command.
func (RemovedNodes) Kind() Kind { return KindRemovedNodes }

// Append implements Command.
//
//	count n | { name s }
func (c RemovedNodes) Append(dst []byte) []byte {
	return AppendNodeNames(head(dst, KindRemovedNodes), c.Names)
}

func decodeRemovedNodes(r *wire.Reader) Command { return RemovedNodes{Names: ReadNodeNames(r)} }

// AppendNodeNames encodes the list of RemovedNodes, which the state stores in the same form.
func AppendNodeNames(dst []byte, names []string) []byte {
	dst = wire.AppendUint(dst, uint64(len(names)))
	for _, name := range names {
		dst = wire.AppendString(dst, name)
	}
	return dst
}

// ReadNodeNames is the inverse of AppendNodeNames. It fails r for more than MaxRemovedNodes names.
func ReadNodeNames(r *wire.Reader) (names []string) {
	count := r.Count(1)
	if count > MaxRemovedNodes {
		r.Fail("%d removed nodes, at most %d", count, MaxRemovedNodes)
		return nil
	}

	for range count {
		names = append(names, r.String(maxNodeName))
	}
	return names
}
