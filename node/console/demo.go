package console

import "net/http"

// Demo is the destination of "penstock dev --demo". It runs in this process, so its button makes no request.
// It must be safe for concurrent use.
type Demo interface {
	// Fixed reports whether the demo's billing service accepts refunds.
	Fixed() bool
	SetFixed(bool)
}

type demoView struct {
	Text   string
	Button action
}

// Demo returns the note that every page of the demo has, or nil.
func (v *visit) Demo() *demoView {
	demo := v.console.cfg.Demo
	if demo == nil || v.Caller.Name == "" {
		return nil
	}

	view := &demoView{
		Text:   "The shop’s billing service rejects refunds, so they become dead letters. Fix it, and then replay them.",
		Button: action{Label: "Fix billing", Class: "primary", URL: link("demo", "do", "fix", "back", v.returnAddress())},
	}
	if demo.Fixed() {
		view.Text = "The shop’s billing service accepts refunds now. Replay the failed ones from the Dead letters page."
		view.Button = action{Label: "Break it again", URL: link("demo", "do", "break", "back", v.returnAddress())}
	}
	view.Button.Denied = v.Needs("operator", "")
	return view
}

func (v *visit) controlDemo() error {
	demo, verb := v.console.cfg.Demo, v.Param("do")
	if demo == nil || (verb != "fix" && verb != "break") {
		return errNoSuchAction
	}

	// Check the role here, because this action does not go through the API.
	if denied := v.Needs("operator", ""); denied != "" {
		return rejection(http.StatusForbidden, denied)
	}

	demo.SetFixed(verb == "fix")

	// No notice is needed, because the demo's note shows the result.
	return v.done("", notice{})
}
