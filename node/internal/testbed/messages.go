package testbed

import "penstock/cluster/peer"

// Messages returns a value of a call's request type and one of its response type, by name, for frozen.JSON.
func Messages[In, Out any](m peer.Method[In, Out]) map[string]any {
	return map[string]any{
		string(m) + ":request":  new(In),
		string(m) + ":response": new(Out),
	}
}
