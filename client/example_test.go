package client_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"time"

	"penstock/client"
	"penstock/client/apitype"
)

func ExampleProducer_Send() {
	c, stop := exampleCluster()
	defer stop()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	orders := c.Producer("orders", "/shop", client.ProducerOptions{})
	defer orders.Close(ctx)

	for _, eventType := range []string{"order.paid", ""} {
		receipt, err := orders.Send(ctx, client.Event{ID: "order-17", Type: eventType, Data: map[string]int{"cents": 1200}})
		switch {
		case err == nil:
			fmt.Println("committed at", receipt.Position)
		case client.Unknown(err):
			fmt.Println("send it again with the id", receipt.ID)
		default:
			problem, _ := client.AsProblem(err)
			fmt.Println("not committed:", problem)
		}
	}
	// Output:
	// committed at 9.0
	// not committed: 400 bad-event: type is required
}

// Events that one goroutine enqueues share requests, and keep their order.
func ExampleProducer_Enqueue() {
	c, stop := exampleCluster()
	defer stop()
	ctx := context.Background()
	orders := c.Producer("orders", "/shop", client.ProducerOptions{})
	defer orders.Close(ctx)

	var futures []*client.Future
	for _, step := range []string{"created", "paid", "shipped"} {
		futures = append(futures, orders.Enqueue(ctx, client.Event{ID: step + "-17", Type: "order." + step, Key: "order-17"}))
	}
	for _, f := range futures {
		receipt, err := f.Wait()
		fmt.Println(receipt.ID, err)
	}
	// Output:
	// created-17 <nil>
	// paid-17 <nil>
	// shipped-17 <nil>
}

func ExampleClient_Events() {
	c, stop := exampleCluster()
	defer stop()
	for e, err := range c.Events(context.Background(), "orders", client.TailOptions{}) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(e.Position, e.ID)
	}
	// Output: 9.0 order-17
}

func ExampleVerifier_Handler() {
	verifier, err := client.NewVerifier(client.VerifierConfig{Secrets: []string{"whsec_dGhlIHNlY3JldCBvZiBhIHRlc3Q="}})
	if err != nil {
		log.Fatal(err)
	}
	handler := verifier.Handler(func(_ context.Context, d client.Delivery) error {
		var order struct{ Cents int }
		if err := json.Unmarshal(d.Data, &order); err != nil {
			return errors.Join(client.ErrUnprocessable, err)
		}
		fmt.Println("book", order.Cents, "unless the database has", "books "+d.Mark)
		return nil
	})

	response := httptest.NewRecorder()
	handler.ServeHTTP(response, httptest.NewRequest(http.MethodPost, "/", strings.NewReader(`{"cents":1200}`)))
	fmt.Println("without a signature:", response.Code)
	// Output: without a signature: 401
}

// exampleCluster stands in for client.New with the addresses of real nodes.
func exampleCluster() (c *client.Client, stop func()) {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet {
			if !r.URL.Query().Has("from") {
				fmt.Fprintln(w, `{"id":"order-17","penstockindex":9}`)
			}
			return
		}
		var events []struct{ Type string }
		if err := json.NewDecoder(r.Body).Decode(&events); err != nil || events[0].Type == "" {
			w.Header().Set("Content-Type", "application/problem+json")
			w.WriteHeader(http.StatusBadRequest)
			fmt.Fprint(w, `{"type":"urn:penstock:problem:bad-event","detail":"type is required"}`)
			return
		}
		var result apitype.SendResult
		for i := range events {
			result.Events = append(result.Events, apitype.SentEvent{Position: apitype.Position{Index: 9, Ordinal: uint32(i)}})
		}
		_ = json.NewEncoder(w).Encode(result)
	}))
	c, err := client.New(client.Config{Addresses: []string{node.URL}})
	if err != nil {
		log.Fatal(err)
	}
	return c, func() { c.Close(); node.Close() }
}
