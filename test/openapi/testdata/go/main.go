// Command story uses a client that oapi-codegen has generated. ../../generated_test.go adds that client and runs it.
package main

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"time"
)

func main() {
	ctx := context.Background()
	client := must(NewClientWithResponses(os.Getenv("URL"), WithRequestEditorFn(func(_ context.Context, r *http.Request) error {
		r.Header.Set("Authorization", "Bearer "+os.Getenv("TOKEN"))
		return nil
	})))

	billing := SpecEmitter{Name: "billing", Kind: "webhook", Webhook: &SpecWebhook{Url: os.Getenv("DESTINATION")}}
	must(client.PutChannelWithResponse(ctx, "orders", nil, SpecChannel{Semantics: "at-least-once", Order: "none", Emitters: &[]SpecEmitter{billing}}))

	var events []CloudEvent
	for i := range 5 {
		events = append(events, CloudEvent{Specversion: "1.0", Id: fmt.Sprint("order-", i), Source: "shop", Type: "order.paid", Data: i})
	}
	fmt.Println("accepted", must(client.SendEventsWithResponse(ctx, "orders", nil, events)).JSON200.Accepted)

	where := &ReadEventsParams{Limit: new(2)}
	for range 3 {
		page := must(client.ReadEventsWithResponse(ctx, "orders", where))
		fmt.Print("page")
		for _, event := range *page.JSON200 {
			fmt.Print(" ", event.Id)
		}
		fmt.Println()
		where.From = new(page.HTTPResponse.Header.Get("Penstock-Next"))
	}
	must(client.ReadEventLinesWithResponse(ctx, "orders", nil)) // must not be decoded as one JSON value

	delivery := Delivery{State: "pending"}
	for ; delivery.State == "pending"; time.Sleep(20 * time.Millisecond) {
		delivery = must(client.ExplainEventWithResponse(ctx, "order-0", nil)).JSON200.Events[0].Deliveries[0]
	}
	fmt.Println("order-0 is", delivery.State, "after", *(*delivery.RecentAttempts)[0].Status)

	replayed := must(client.ReplayDeadLettersWithResponse(ctx, nil, ActionRequest{Ids: []string{*delivery.DeadLetterId}}))
	fmt.Println("replay:", replayed.JSON200.Results[0].Status)

	problem := must(client.GetLedgerWithResponse(ctx, "nothing", nil)).ApplicationproblemJSON404
	fmt.Println(problem.Status, problem.Type)
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
