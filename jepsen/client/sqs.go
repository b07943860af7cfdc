package client

import (
	"context"
	"encoding/json"
	"net/http"
	"strings"
)

// PortSQS is the SQS port of the nodes that the harness and the simulator start.
const PortSQS = "7075"

// SQS calls an action at the node's SQS port, and decodes its result into out. Retries of a request share an invocation.
func (c *Client) SQS(ctx context.Context, action, invocation string, in map[string]any, out any) Response {
	port := Client{Base: c.Base[:strings.LastIndex(c.Base, ":")+1] + PortSQS, http: c.http}
	body, _ := json.Marshal(in) // strings and numbers always encode

	a := port.DoWith(ctx, http.MethodPost, "/", nil, http.Header{"X-Amz-Target": {"AmazonSQS." + action}, "Amz-Sdk-Invocation-Id": {invocation}}, body)
	if a.Outcome == Done {
		if a.Err = json.Unmarshal(a.Body, out); a.Err != nil {
			a.Outcome = Unknown
		}
	}
	return a
}
