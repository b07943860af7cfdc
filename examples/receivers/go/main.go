// Command payments records a payment, or queues a survey or a reminder, once for each event. See docs/guides/receiving.md.
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"time"

	_ "github.com/lib/pq"

	"payments/receiver"
)

const maxBody = 32 << 20

type effect = func(context.Context, *sql.Tx, receiver.Event) error

// handlers has a handler for each path. Its name is stored with the marks, so keep the name even if the path changes.
var handlers = map[string]struct {
	name    string
	process effect
}{
	"/":       {"payment", pay},
	"/survey": {"survey", queueMail("survey")},
	"/remind": {"reminder", queueMail("reminder")},
}

func pay(ctx context.Context, tx *sql.Tx, e receiver.Event) error {
	var payment struct{ Cents int }
	if err := json.Unmarshal(e.Data, &payment); err != nil {
		return err
	}

	_, err := tx.ExecContext(ctx, "INSERT INTO payments VALUES ($1, $2)", e.ID, payment.Cents)
	return err
}

// queueMail writes to an outbox table, because a transaction can't undo an email.
func queueMail(template string) effect {
	return func(ctx context.Context, tx *sql.Tx, e receiver.Event) error {
		_, err := tx.ExecContext(ctx, "INSERT INTO mail_outbox VALUES ($1, $2)", e.ID, template)
		return err
	}
}

func receive(db *sql.DB, r *http.Request) (status int, err error) {
	handler, ok := handlers[r.URL.Path]
	if !ok {
		return http.StatusNotFound, nil
	}

	body, err := io.ReadAll(r.Body)
	if err != nil {
		return http.StatusInternalServerError, err
	}

	events, err := receiver.Verify(os.Getenv("WEBHOOK_SECRET"), r.Header, body)
	if err != nil {
		return http.StatusUnauthorized, err
	}

	for _, e := range events {
		if err := receiver.Once(r.Context(), db, handler.name, e, handler.process); err != nil {
			return http.StatusInternalServerError, err
		}
	}
	return http.StatusNoContent, nil
}

func main() {
	db, err := sql.Open("postgres", os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}

	listener, err := net.Listen("tcp", "127.0.0.1:"+os.Getenv("PORT"))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("http://%s\n", listener.Addr())

	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		status, err := receive(db, r)
		if err != nil {
			log.Print(err)
		}
		w.WriteHeader(status)
	})

	server := http.Server{Handler: http.MaxBytesHandler(handler, maxBody), ReadTimeout: time.Minute}
	log.Fatal(server.Serve(listener))
}
