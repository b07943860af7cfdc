import os
import time

from penstock_client import AuthenticatedClient
from penstock_client import models as m
from penstock_client.api.channels import get_ledger, put_channel
from penstock_client.api.dlq import replay_dead_letters
from penstock_client.api.events import explain_event, read_events, send_events

client = AuthenticatedClient(os.environ["URL"], os.environ["TOKEN"], raise_on_unexpected_status=True)

billing = m.SpecEmitter(name="billing", kind=m.SpecEmitterKind.WEBHOOK, webhook=m.SpecWebhook(url=os.environ["DESTINATION"]))
spec = m.SpecChannel(semantics=m.SpecChannelSemantics.AT_LEAST_ONCE, order=m.SpecChannelOrder.NONE, emitters=[billing])
assert put_channel.sync("orders", client=client, body=spec).changed

version = m.CloudEventSpecversion("1.0")
events = [m.CloudEvent(specversion=version, id=f"order-{i}", source="shop", type_="order.paid", data={"order": i}) for i in range(5)]
print("accepted", send_events.sync("orders", client=client, body=events).accepted)

where = {}
for _ in range(3):
    page = read_events.sync_detailed("orders", client=client, limit=2, **where)
    print("page", *(event.id for event in page.parsed))
    where = {"from_": page.headers["Penstock-Next"]}

while (delivery := explain_event.sync("order-0", client=client).events[0].deliveries[0]).state == m.DeliveryState.PENDING:
    time.sleep(0.02)
print("order-0 is", delivery.state, "after", delivery.recent_attempts[0].status)

replayed = replay_dead_letters.sync(client=client, body=m.ActionRequest(ids=[delivery.dead_letter_id]))
print("replay:", replayed.results[0].status)

problem = get_ledger.sync("nothing", client=client)
print(problem.status, problem.type_)
