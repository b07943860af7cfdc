package console

import (
	"cmp"
	"net/http"
	"strings"

	"penstock/internal/humanize"
)

// notice is the result of an action. The next page shows it once.
type notice struct {
	Tone, Title, Text string
	Quoted            string // from another system
	Link              choice
	Command           string
}

// These limits make a notice fit into its cookie.
const (
	maxNoticeText  = 600
	maxNoticeQuote = 400
)

// done completes an action. It stores the notice and sends the browser to a page, so that a reload does not repeat the action.
func (v *visit) done(page string, n notice) error {
	n.Tone = cmp.Or(n.Tone, "delivered")
	n.Text = humanize.Truncate(n.Text, maxNoticeText)
	n.Quoted = humanize.Truncate(n.Quoted, maxNoticeQuote)

	// The action has already happened, so a shorter notice is better than an error. The second attempt fails only on a node
	// that cannot perform any action.
	if v.storeCookie(noticeCookie, n) != nil {
		_ = v.storeCookie(noticeCookie, notice{Tone: n.Tone, Title: n.Title})
	}

	page = cmp.Or(localPage(v.Param("back")), page, "./")
	if v.r.Header.Get(submitHeader) == "" {
		redirect(v.w, page)
		return nil
	}

	// A script can't read where a redirect leads without following it, which would use up the notice.
	v.w.Header().Set("Location", page)
	v.w.WriteHeader(http.StatusNoContent)
	return nil
}

// sentences joins texts, such as the API's warnings, as whole sentences. It leaves out empty ones.
func sentences(texts ...string) string {
	var all []string
	for _, text := range texts {
		if text != "" {
			all = append(all, capital(humanize.Sentence(text)))
		}
	}
	return strings.Join(all, " ")
}
