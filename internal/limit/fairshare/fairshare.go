// Package fairshare has the rule by which channels or callers share a resource of fixed size
// (docs/reference/limits.md#shared-resources).
//
// The last part of the resource is a reserve. While the reserve is untouched, every owner may take what it asks for. In
// the first half of the reserve, an owner may hold only as much as remains free, and in the second half only an eighth
// of that. As a result, the largest owner is rejected first, and each further greedy owner takes at most a ninth of the
// rest.
//
// The package keeps no state. Its caller counts who holds what.
package fairshare

// Use is the state of a resource as one owner sees it. All amounts have the resource's own unit.
type Use struct {
	Limit int64
	Used  int64 // by all owners
	Own   int64 // the owner's part of Used
	// Reserve is the free amount below which the resource is short. 0 means an eighth of Limit.
	Reserve int64
}

// Fits reports whether the owner may take more. The first taker of an empty resource may take all of it, because
// waiting would not help.
func (u Use) Fits(more int64) bool {
	free := u.Limit - u.Used - more
	own := u.Own + more
	reserve := u.Reserve
	if reserve == 0 {
		reserve = u.Limit / 8
	}

	switch {
	case free < 0:
		return false
	case free >= reserve, u.Used == 0:
		return true
	case free >= reserve/2:
		return own <= free
	}
	return own <= free/8
}
