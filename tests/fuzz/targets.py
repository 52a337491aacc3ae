"""All fuzz targets by name, with their seed inputs."""

from collections.abc import Callable
from typing import NamedTuple

from tests.fuzz import clients, copies, disk, filters, joining, mqtt, remoting, sdk, services, wire


class Target(NamedTuple):
    """A fuzz target. Any exception from `run` is a finding. `length_max` limits generated inputs, in bytes."""

    run: Callable[[bytes], None]
    seeds: Callable[[], list[bytes]]
    length_max: int = 4096


TARGETS: dict[str, Target] = {
    "frames": Target(wire.read_frames, wire.frame_seeds),
    "message": Target(wire.read_message, wire.message_seeds),
    "entry": Target(wire.read_entry, wire.entry_seeds),
    "hello": Target(wire.read_hello, wire.hello_seeds),
    "turned-away": Target(wire.read_turned_away, wire.turned_away_seeds, 64),
    "heartbeats": Target(wire.read_heartbeats, wire.heartbeat_seeds, 256),
    "snapshot": Target(wire.read_snapshot, wire.snapshot_seeds),
    "configuration": Target(wire.read_configuration, wire.configuration_seeds),
    "service": Target(services.read_service, services.service_seeds, 1024),
    "question": Target(services.read_question, services.question_seeds, 1024),
    "token": Target(joining.read_token, joining.token_seeds, 256),
    "signing-request": Target(joining.read_signing_request, joining.signing_request_seeds, 1024),
    "answer": Target(joining.read_answer, joining.answer_seeds, 1024),
    "details": Target(joining.read_details, joining.details_seeds, 1024),
    "request": Target(clients.read_request, clients.request_seeds),
    "receipt": Target(clients.read_tokens, clients.token_seeds, 600),
    "claim-token": Target(clients.read_claim_token, clients.claim_token_seeds, 512),
    "layout": Target(clients.read_layout, clients.layout_seeds, 512),
    "batches": Target(clients.read_batches, clients.batch_seeds),
    "filter": Target(filters.read_filter, filters.filter_seeds),
    "sdk-record": Target(sdk.read_record, sdk.record_seeds),
    "sdk-body": Target(sdk.read_body, sdk.body_seeds),
    "celery-task": Target(sdk.read_task, sdk.task_seeds),
    "manifest": Target(sdk.read_manifest, sdk.manifest_seeds, 1024),
    "database-url": Target(sdk.read_url, sdk.url_seeds, 512),
    "mqtt": Target(mqtt.read_packets, mqtt.packet_seeds, 512),
    "remoting": Target(remoting.read_frames, remoting.frame_seeds, 512),
    "backup-chunk": Target(copies.read_chunk, copies.chunk_seeds, 256),
    "mirrored-batch": Target(copies.read_mirrored_batch, copies.mirrored_batch_seeds, 256),
    "record": Target(disk.read_record, disk.record_seeds),
    "log-bytes": Target(disk.recover_bytes, disk.log_byte_seeds, 300),
    "log-records": Target(disk.recover_records, disk.log_record_seeds),
    "payload": Target(disk.read_payload, disk.payload_seeds, 512),
    "mark": Target(disk.read_mark, disk.mark_seeds, 1024),
    "location": Target(disk.read_location, disk.location_seeds, 64),
    "store": Target(disk.read_store, disk.store_seeds, 512),
    "stage": Target(disk.read_stage, disk.stage_seeds, 512),
    "state": Target(disk.read_state, disk.state_seeds),
    "identity": Target(disk.read_identity, disk.identity_seeds, 1024),
    "starts": Target(disk.read_starts, disk.start_seeds, 256),
}
