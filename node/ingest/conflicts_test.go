package ingest

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/secret"
	"penstock/internal/spec"
	"penstock/node/ingest/inbound"
	"penstock/node/internal/testbed"
)

// atLevel2 is newService for a cluster that keeps conflicts.
func atLevel2(t *testing.T) (*Service, *testbed.Bed, fsm.ChannelInfo) {
	t.Setenv("TEST_RIGHT", "right")
	s, bed, ch := newService(t)
	s.deps.Secrets = secret.NewStore(secret.Policy{Env: []string{"TEST_*"}})
	bed.Commit(command.Feature{Level: 2})
	return s, bed, ch
}

// versions returns an event for each ID=DATA.
func versions(texts ...string) (events []event.Event) {
	for _, text := range texts {
		id, data, _ := strings.Cut(text, "=")
		e := event.Event{ID: id, Source: "/s", Type: "t"}
		e.SetText([]byte(data))
		events = append(events, e)
	}
	return events
}

func produce(t *testing.T, s *Service, ch fsm.ChannelInfo, texts ...string) Receipt {
	t.Helper()
	request := enter(t, s)
	defer func() { request.Leave(); *request = Request{} }()

	receipt, err := request.Accept(t.Context(), ch, Progress{}, parsed(versions(texts...)))
	require.NoError(t, err)
	return receipt
}

// counts returns how many events were accepted, how many of those are poison, and how many were conflicts.
func counts(r Receipt) []int { return []int{int(r.Accepted), int(r.Poisoned), r.Conflicts()} }

func TestAConflictIsKeptOnceAsPoisonWithAnIDOfItsOwn(t *testing.T) {
	s, _, ch := atLevel2(t)
	first := produce(t, s, ch, "a=1")

	got := produce(t, s, ch, "a=2", "b=1", "b=2", "b=2", "b=1")
	require.Equal(t, []int{3, 2, 3}, counts(got))
	require.Equal(t, first.Position(0), got.Kept[0].Of)
	require.Equal(t, got.Position(1), got.Kept[1].Of)
	require.Regexp(t, `^a~[0-9a-f]{16}$`, got.Events[0].ID)

	cause, err := s.Cause(t.Context(), ch, got.Events[0])
	require.NoError(t, err)
	require.Contains(t, cause.Reason, "reused the id")

	require.Equal(t, []int{0, 0, 2}, counts(produce(t, s, ch, "a=2", "b=1", "b=2")))
}

func TestARequestOfConflictsAloneIsStillRejected(t *testing.T) {
	s, bed, ch := atLevel2(t)
	produce(t, s, ch, "a=1")

	_, err := enter(t, s).Accept(t.Context(), ch, Progress{}, parsed(versions("a=2")))
	require.Equal(t, ReusedID, ReasonOf(err), err)
	require.Equal(t, []int{2, 1, 1}, counts(produce(t, s, bed.Put(orders), "a=2", "b=1")), "the rejected one was not stored")
}

func TestAKeptConflictIsRecognizedAfterTheFirstEventIsForgotten(t *testing.T) {
	s, bed, ch := atLevel2(t)
	window := ch.Spec.Dedup.Window.Duration()
	produce(t, s, ch, "a=1")
	bed.Advance(window / 2)
	produce(t, s, ch, "a=2", "b=1")
	bed.Advance(window * 3 / 4)

	require.Equal(t, []int{0, 0, 1}, counts(produce(t, s, ch, "a=2", "b=1")))
	require.Equal(t, []int{1, 0, 0}, counts(produce(t, s, ch, "a=3")))
}

func TestNoOffsetMovesUntilAConflictIsStored(t *testing.T) {
	s, bed, _ := atLevel2(t)
	limited := orders
	limited.Dedup = spec.Dedup{Window: spec.Duration(time.Hour), MaxKeys: 1, OnFull: spec.OnFullReject}
	ch := bed.Put(limited)
	produce(t, s, ch, "a=1")

	offset := &event.Offset{Source: "file", SourceOffset: event.SourceOffset{Position: 7}}
	_, err := enter(t, s).Accept(t.Context(), ch, Progress{Offset: offset}, parsed(versions("a=2")))
	require.Error(t, err, "the channel can't remember the conflict")
	_, moved := bed.Machine.Offset(ch.Name, "file", "")
	require.False(t, moved)

	got, err := enter(t, s).Accept(t.Context(), bed.Put(orders), Progress{Offset: offset}, parsed(versions("a=2")))
	require.NoError(t, err)
	require.Equal(t, []int{1, 1, 1}, counts(got))
}

func TestAChangedSpecMakesNoConflict(t *testing.T) {
	for name, change := range map[string]func(*spec.Channel){
		"type":      func(c *spec.Channel) { c.Type = "other" },
		"type_from": func(c *spec.Channel) { c.TypeFrom = "/k" },
		"key_from":  func(c *spec.Channel) { c.KeyFrom = []string{"/k"} },
		"schema":    func(c *spec.Channel) { c.Schema, c.OnInvalid = []byte(`false`), "poison" },
	} {
		t.Run(name, func(t *testing.T) {
			s, bed, ch := atLevel2(t)
			_, err := post(t, s, ch, `{"k":"v"}`)
			require.NoError(t, err)

			changed := orders
			change(&changed)
			got, err := post(t, s, bed.Put(changed), `{"k":"v"}`)
			require.NoError(t, err)
			require.Equal(t, []int{0, 0, 0}, counts(got))
		})
	}
}

func TestIDsFromLevel1AreComparedAsBefore(t *testing.T) {
	s, bed, ch := newService(t)
	produce(t, s, ch, "a=1", "b=1")
	bed.Commit(command.Feature{Level: 2})

	require.Equal(t, []int{1, 1, 1}, counts(produce(t, s, ch, "a=1", "b=2")))
}

func TestAConflictIsKeptIfTheLevelRisesDuringItsRequest(t *testing.T) {
	s, bed, ch := newService(t)
	produce(t, s, ch, "a=1", "b=1")
	bed.BeforePropose = func(context.Context, []byte) error {
		bed.Commit(command.Feature{Level: 2})
		return nil
	}

	require.Equal(t, []int{1, 1, 1}, counts(produce(t, s, ch, "a=1", "b=2")))
}

func TestAValidEventTakesOverTheIDOfAnInvalidOne(t *testing.T) {
	s, bed, _ := atLevel2(t)
	strict := orders
	strict.Schema, strict.OnInvalid = []byte(`{"const":1}`), "poison"
	ch := bed.Put(strict)
	require.Equal(t, []int{2, 2, 0}, counts(produce(t, s, ch, "a=2", "b=2")))

	got := produce(t, s, ch, "a=1", "b=2")
	require.Equal(t, []int{1, 0, 0}, counts(got))
	require.Equal(t, "a", got.Events[0].ID)
	require.Zero(t, produce(t, s, ch, "a=1", "a=2").Accepted, "both versions are remembered")

	require.Equal(t, []int{1, 0, 0}, counts(produce(t, s, bed.Put(orders), "b=2")), "the same content is valid now")
}

// deliver sends a webhook with the given header names and values, and signs it for the scheme github and a custom hmac.
func deliver(t *testing.T, s *Service, ch fsm.ChannelInfo, body string, header ...string) Receipt {
	t.Helper()
	request := inbound.Request{Header: http.Header{}, Body: []byte(body), Received: time.Now()}
	for i := 0; i < len(header); i += 2 {
		request.Header.Set(header[i], header[i+1])
	}

	sign := func(text string) string {
		mac := hmac.New(sha256.New, []byte("right"))
		mac.Write([]byte(text))
		return hex.EncodeToString(mac.Sum(nil))
	}
	now := strconv.FormatInt(request.Received.Unix(), 10)
	request.Header.Set("X-Signature", sign(body))
	request.Header.Set("Stripe-Signature", "t="+now+",v1="+sign(now+"."+body))

	entered, err := s.EnterWebhook("sender", nil)
	require.NoError(t, err)
	defer entered.Leave()
	receipt, err := entered.AcceptWebhook(t.Context(), ch, request, nil)
	require.NoError(t, err)
	return receipt.Receipt
}

// fromShop returns a channel whose sender puts the id and the type into headers.
func fromShop() spec.Channel {
	c := orders
	c.Inbound = &spec.Inbound{
		Scheme:  spec.SchemeHMAC,
		Secrets: []string{"${env:TEST_RIGHT}"},
		HMAC:    spec.HMAC{Header: "X-Signature"},
		ID:      spec.Selector{Header: "X-Id"},
		Type:    spec.Selector{Header: "X-Topic"},
		Headers: []string{"X-Id", "X-Try"},
	}
	return c
}

func TestAWebhookWithAnotherBodyOrTypeIsKept(t *testing.T) {
	s, bed, _ := atLevel2(t)
	ch := bed.Put(fromShop())
	deliver(t, s, ch, `{}`, "X-Id", "a", "X-Topic", "created")

	require.Equal(t, []int{0, 0, 0}, counts(deliver(t, s, ch, `{}`, "X-Id", "a", "X-Topic", "created", "X-Try", "2")))
	require.Equal(t, []int{1, 1, 1}, counts(deliver(t, s, ch, `{}`, "X-Id", "a", "X-Topic", "paid")))
	require.Equal(t, []int{0, 0, 1}, counts(deliver(t, s, ch, `{}`, "X-Id", "a", "X-Topic", "paid")))

	kept := deliver(t, s, ch, `[]`, "X-Id", "a", "X-Topic", "created").Events[0]
	require.True(t, kept.IsConflict())
	require.Equal(t, kept.ID, kept.StoredHeaders().Values["x-id"], "a handler must not see the old id")
}

func TestAnElementOfASplitWebhookWithAnotherTypeOrKeyIsKept(t *testing.T) {
	s, bed, _ := atLevel2(t)
	c := fromShop()
	c.Split = "/items"
	c.Inbound.ID = spec.Selector{Field: "/id"}
	c.Inbound.Type = spec.Selector{Field: "/event"}
	c.Inbound.Key = spec.Selector{Field: "/shop"}
	ch := bed.Put(c)
	send := func(fields string) []int {
		return counts(deliver(t, s, ch, `{"id":"order-17",`+fields+`,"items":[{"sku":"a"}]}`))
	}

	require.Equal(t, []int{1, 0, 0}, send(`"event":"shipped","shop":"north"`))
	require.Equal(t, []int{0, 0, 0}, send(`"event":"shipped","shop":"north","try":2`), "a retry")
	require.Equal(t, []int{1, 1, 1}, send(`"event":"returned","shop":"north"`), "another type")
	require.Equal(t, []int{1, 1, 1}, send(`"event":"shipped","shop":"south"`), "another key")

	c.Inbound.Key.Field = "/event"
	ch = bed.Put(c)
	require.Equal(t, []int{0, 0, 0}, send(`"event":"shipped","shop":"north"`), "a retry under a changed spec")
}

func TestAWebhookStaysTheSameWhateverItsSelectorsMakeOfIt(t *testing.T) {
	s, bed, _ := atLevel2(t)
	misspelt := fromShop()
	misspelt.Inbound.Type.Header = "X-Tpoic"
	send := func(c spec.Channel) []int {
		return counts(deliver(t, s, bed.Put(c), `{}`, "X-Id", "a", "X-Topic", "created"))
	}

	require.Equal(t, []int{1, 1, 0}, send(misspelt))
	require.Equal(t, []int{1, 0, 0}, send(fromShop()), "the repeat is valid")
	require.Equal(t, []int{0, 0, 0}, send(misspelt))
}

func TestTheFirstWebhookWinsIfItsSenderOrChannelVouchesForTheID(t *testing.T) {
	stripe, derived := orders, fromShop()
	stripe.Inbound = &spec.Inbound{Scheme: spec.SchemeStripe, Secrets: derived.Inbound.Secrets}
	derived.IDFrom, derived.Inbound.ID = []string{"/id"}, spec.Selector{}

	for _, c := range []spec.Channel{stripe, derived} {
		s, bed, _ := atLevel2(t)
		ch := bed.Put(c)
		require.Equal(t, []int{1, 0, 0}, counts(deliver(t, s, ch, `{"id":"a","try":1}`, "X-Topic", "t")))
		require.Zero(t, deliver(t, s, ch, `{"id":"a","try":2}`, "X-Topic", "t").Accepted)
	}
}

// An exact resend of an event from level 1 is reported too, and only the remembered hash shows that it is no conflict.
func TestAnEventIsNoConflictOnceItsIDIsForgottenBetweenTwoTries(t *testing.T) {
	b := testbed.New(t)
	b.Commit(command.Feature{Level: fsm.FeatureLevel})
	ch := b.Put(spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderNone})

	conflicts := producerConflicts(&ch.Spec)
	conflicts.Note(command.RequestResult{Index: 9, Dups: []command.Dup{{Of: event.Position{Index: 5}, Conflict: true}}})

	events := []event.Event{testbed.Event("forgotten")}
	again := conflicts.prepare(b.Machine, ch, events, events, nil)
	require.Empty(t, again.kept)
	require.Equal(t, events, again.events)
}
