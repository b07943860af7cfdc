package console

import (
	"errors"
	"net/http"
	"strings"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/humanize"
)

// rejection returns an error in the API's format for a problem that the console has found itself.
func rejection(status int, detail string) error {
	return &client.Problem{Problem: apitype.Problem{Status: status, Detail: detail}}
}

// errNoSuchAction is the error for an address that no page of the console offers.
var errNoSuchAction = rejection(http.StatusBadRequest, "The console has no such action.")

// linkedError is an error with a link to its cause.
type linkedError struct {
	error
	link choice
}

func (e linkedError) Unwrap() error { return e.error }

// problemOf returns any error in the API's format.
func problemOf(err error) *client.Problem {
	if p, ok := client.AsProblem(err); ok {
		return p
	}
	return &client.Problem{Problem: apitype.Problem{Status: http.StatusBadGateway, Detail: strings.TrimPrefix(err.Error(), inProcess+": ")}}
}

// detailOf returns the cause of a problem as a sentence. The API's detail of a missing leader names a step of the protocol.
func (v *visit) detailOf(p *client.Problem) string {
	if p.Kind() == apitype.KindNoLeader {
		return v.NodeID + " could not reach a leader."
	}
	return humanize.Sentence(p.Detail)
}

// mistakeOf separates a mistake in what the user has typed, which the page shows beside the text, from other errors.
func mistakeOf(err error) (mistake string, other error) {
	if p, ok := client.AsProblem(err); ok && (p.Status == http.StatusBadRequest || p.Status == http.StatusNotFound) {
		return p.Detail, nil
	}
	return "", err
}

type problemView struct {
	Detail, Advice string
	Link           choice
}

// fail shows why a page or an action has failed.
func (v *visit) fail(err error) {
	p := problemOf(err)
	v.Live = live{}
	v.Ranges, v.Gaps = nil, nil

	switch {
	case p.Status == http.StatusUnauthorized:
		v.redirectToLogin()
		return
	case p.Kind() == apitype.KindStandby:
		// A standby names the active node only to a viewer, and it cannot open a session, so ask for a token.
		err = v.showLogin(p.Status, loginView{Problem: capital(humanize.Sentence(p.Detail)), Standby: true})
	default:
		title, advice := explain(p, client.Unknown(err))
		linked, _ := errors.AsType[linkedError](err)
		err = v.render(p.Status, "problem", title, problemView{v.detailOf(p), advice, linked.link})
	}
	if err != nil {
		http.Error(v.w, err.Error(), http.StatusInternalServerError)
	}
}

func explain(p *client.Problem, unknown bool) (title, advice string) {
	switch {
	case unknown:
		return "This action may or may not have succeeded", "Check the page or the audit trail before you try again."
	case p.Status == http.StatusForbidden:
		return "You do not have permission to do this", "This request changed nothing."
	case p.Status == http.StatusNotFound:
		return "Not found", "It may have been removed, or the address may be mistyped."
	case p.Status == http.StatusGone:
		return "This event is no longer retained", "A channel keeps a finished event only for as long as its retention.keep setting allows."
	case p.Kind() == apitype.KindStarting:
		return "This node is starting", "Try again in a moment, or open the console of another node."
	case p.Kind() == apitype.KindNoLeader:
		return "The cluster has no leader right now", "An election takes a few seconds, so try again. The overview shows what is wrong."
	case p.Status == http.StatusTooManyRequests || p.Status >= 500:
		return "The node cannot handle this request right now", "Try again in a moment. If the problem persists, check the overview."
	}
	return "The request was rejected", "This request changed nothing."
}
