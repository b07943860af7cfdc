// Command producer sends one order to the node whose address is its argument.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"penstock/client"
	"penstock/client/apitype"
)

func main() {
	c, err := client.New(client.Config{Addresses: os.Args[1:], Token: os.Getenv("PENSTOCK_TOKEN")})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	result, err := send(context.Background(), c, "order-1", []byte(`{"total":12}`))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("committed at", result.Events[0].Position)
}

// send repeats the request after a temporary failure. The key makes the repeat safe.
func send(ctx context.Context, c *client.Client, key string, order []byte) (result apitype.SendResult, err error) {
	for range 10 {
		result, err = c.Send(ctx, "orders", order, "application/json", client.SendOptions{IdempotencyKey: key, Detail: true})
		if !client.Retryable(err) {
			break
		}
		time.Sleep(max(client.RetryAfter(err), 100*time.Millisecond))
	}
	return result, err
}
