package humanize

import (
	"maps"
	"slices"

	"penstock/client/apitype"
)

// maxUnfolded is the number of uneventful deliveries with the same state that are still shown in full.
const maxUnfolded = 3

// DeliveryGroup holds uneventful deliveries of one event that have the same state.
type DeliveryGroup struct {
	State      string
	Deliveries []apitype.Delivery
}

// FoldDeliveries divides an event's deliveries into those to show in full and groups to summarize, which are sorted by
// state. A delivery that is pending, has ever failed or was replayed is always shown in full.
func FoldDeliveries(all []apitype.Delivery) (full []apitype.Delivery, folded []DeliveryGroup) {
	byState := map[string][]apitype.Delivery{}
	for _, d := range all {
		if uneventful(d) {
			byState[d.State] = append(byState[d.State], d)
		}
	}
	maps.DeleteFunc(byState, func(_ string, group []apitype.Delivery) bool { return len(group) <= maxUnfolded })

	for _, d := range all {
		if !uneventful(d) || byState[d.State] == nil {
			full = append(full, d)
		}
	}
	for _, state := range slices.Sorted(maps.Keys(byState)) {
		folded = append(folded, DeliveryGroup{State: state, Deliveries: byState[state]})
	}
	return full, folded
}

// uneventful reports whether the emitter skipped the event, or finished with it without any known trouble.
func uneventful(d apitype.Delivery) bool {
	finished := slices.Contains([]string{"delivered", "filtered", "not-started", "resolved"}, d.State)
	replayed := slices.ContainsFunc(d.RecentAttempts, func(a apitype.Attempt) bool { return a.Replay })
	return finished && !replayed && d.Attempts <= 1 && d.DeadLetteredAt == ""
}
