package console

import "cmp"

// action is a button that posts a form.
type action struct {
	Label, URL string
	Class      string // of the button
	Help       string // what it does
	Command    string // the equivalent shell command
	Denied     string // why it can't work for this caller, or at this moment
	Instead    choice // where to go then
	Opens      bool   // URL is that of a page, so the button is a link
	Downloads  bool   // the response is a file, so the page stays

	// If Confirm is set, the button first opens a form that shows Help and has a submit button with this label.
	Confirm string
	Reason  bool   // that form asks for a reason
	Move    bool   // that form asks for the destination and the rate of a move task
	Force   string // that form has a checkbox with this label
}

// deny disables the button for the first of the reasons that isn't empty, unless it is disabled already.
func (a *action) deny(reasons ...string) {
	a.Denied = cmp.Or(a.Denied, cmp.Or(reasons...))
}

// operatorAction disables a button unless the caller is an operator of the channel, and the cluster can commit.
func (v *visit) operatorAction(channel string, a action) action {
	a.deny(v.Needs("operator", channel), v.needsLeader())
	return a
}

// needsLeader returns why no change can be committed, or "".
func (v *visit) needsLeader() string {
	if v.Leaderless {
		return "Requires a leader, and " + v.NodeID + " knows none."
	}
	return ""
}

// Needs returns why the caller may not do something, or "". The API still decides each request.
func (v *visit) Needs(role, channel string) string {
	switch {
	case v.Caller.Has(role, channel):
		return ""
	case v.Caller.OpenNode:
		return "Requires a browser on the node's own machine, because the node has no tokens."
	case role == "admin", role == "operator" && channel == "":
		return "Requires the " + role + " role."
	}
	return "Requires the " + role + ":" + cmp.Or(channel, "*") + " role."
}
