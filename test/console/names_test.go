package console

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
)

func TestLongNamesStayReadableOnALaptopAndAPhone(t *testing.T) {
	systems.Only(t)
	d := openDesk(t, startCluster(t))

	// The emitters differ only at the end of their names.
	d.checkNames(t, "customer-notifications-production-eu-west", "partner-webhook-primary-acme", "partner-webhook-primary-globex")

	// These are as long as names can be, and have no hyphen at which a line could break.
	longest := strings.Repeat("partner_subscriptions", 3)
	d.checkNames(t, longest, longest[:62]+"1", longest[:62]+"2")
}

func (d *desk) checkNames(t *testing.T, channel string, emitters ...string) {
	var declared []string
	for _, name := range emitters {
		declared = append(declared, fmt.Sprintf(`{"name":%q,"kind":"webhook","webhook":{"url":"URL/%s"}}`, name, channel))
	}

	d.put(t, channel, `"order":"none","emitters":[`+strings.Join(declared, ",")+"]")
	d.respond(channel, http.StatusUnprocessableEntity)
	event := d.send(t, channel, "notification.sent", "c-1", 3)
	for _, name := range emitters {
		d.awaitEmitter(t, channel, name, func(e apitype.Emitter) bool { return e.Ledger.Dead == 3 })
	}

	for _, page := range []struct {
		name, address string
		names         []string
	}{
		{"overview", d.home, emitters},
		{"dead letters", d.home + "dead-letters", emitters},
		{"emitters", d.home + "emitters", emitters},
		{"channels", d.home + "channels", nil},
		{"channel", d.home + "channel?name=" + channel, emitters},
		{"event", d.pageOf(channel, event), emitters},
		{"range", d.home + "range?since=1h&channel=" + channel + "&emitter=" + emitters[1], emitters[1:]},
	} {
		d.b.run(page.name, func(t *testing.T) {
			for _, width := range []int64{1280, 390} {
				d.b.resize(width, 800)
				d.b.open(page.address)

				for _, name := range append(page.names, channel) {
					assert.Contains(t, d.b.text(), name, "at %d pixels", width)
				}
				assert.Empty(t, eval[[]string](d.b, misfits), "at %d pixels", width)
				assert.Empty(t, eval[[]string](d.b, unreadableNames), "at %d pixels", width)
			}
		})
	}
}

// unreadableNames is a script that lists the names that are shortened or leave their diagram, and the cells of text that are squeezed.
const unreadableNames = `(() => {
	const list = (fault, selector, test) =>
		[...document.querySelectorAll(selector)].filter(e => e.checkVisibility() && test(e)).map(e => fault + e.textContent.trim());
	const outside = (inner, outer) => inner.left < outer.left || inner.right > outer.right || inner.top < outer.top || inner.bottom > outer.bottom;
	return [
		...list("shortened: ", "td, .flow text", e => /(customer|partner)[\w-]*…/.test(e.textContent)),
		...list("clipped: ", ".flow text", e => outside(e.getBoundingClientRect(), e.closest("svg").getBoundingClientRect())),
		...list("squeezed: ", "td.text", e => e.clientWidth < 110),
	];
})()`
