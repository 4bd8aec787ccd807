"""Lists the intended differences between the server and its OpenAPI document. All other failures fail the test."""

import base64
import json
import re
from urllib.parse import parse_qsl, urlsplit

import jsonschema_rs
import schemathesis
from schemathesis.core.failures import AcceptedNegativeData
from schemathesis.openapi.checks import RejectedPositiveData

# The errors with which the server may reject a request that matches its schema.
SEMANTIC_ERRORS = [
    # The request names something that the server does not have.
    "not found|does not exist|no plugin with this number|snapshot for this backup is closed|was deleted or has expired",
    # The request conflicts with the stored messages or with the clock.
    "not the channel's next seq|is ambiguous|have this client_msg_no|is in the future",
    # Fields depend on each other.
    "person channel|two-party channels|command channel|sync_once|^check |^invalid channel_id|^channel_type is required",
    "^specify |^select messages| or .* is required|requires from_uid|must be consecutive|^message \\d+: |^each message",
    "^the request specifies|^offset \\+ limit|^pagination is limited|^with channel_id|is reserved for",
    "^at least one of |^channel_id is required with",
    # The route supports only some of the channel types that the shared schema allows.
    "^channel_type must be 2 |^channel_type 1 has no send ban",
    # A request needs one of `message_id` and `message_idstr`.
    "^message_id is required",
    # A value must come from an earlier response or from `wukongim backup`.
    "^after must be|^a dead letter id must be|^ranges is invalid|omit it to get a new one$",
    "^cursor must be the next_cursor|^update_cursor |^expected_(version|content_epoch) must be a decimal string",
    # A schema cannot express a limit in bytes, or the range of a number in a string.
    r"\d+ bytes|has the invalid message id|a string with its digits",
    # Some identifiers cannot be blank or contain certain characters.
    "at least one non-(empty|blank) uid|must not contain @|^a plugin number must",
    "^name has the control character|^avatar must be",
    # A search has limits on the fields of its `payload`.
    "^payload must have at most|^the search text must have",
    # The route changes a cluster, and names its nodes and stores.
    "^this node is standalone|^node_ids needs a node ID|^store_id must be",
    # The server of this test has no push service.
    "^platform must be|^notifications for .* are disabled",
    # The route or the field exists only for compatibility with upstream.
    "(is|are) not supported",
]


def resolve(schema, document):
    return document["components"]["schemas"][schema["$ref"].split("/")[-1]] if "$ref" in schema else schema


def as_read(value, schema, document):
    """Applies the conversions that the document's description lists, which backends written for upstream need."""
    schema = resolve(schema, document)
    kind = schema.get("type")
    if value is None:
        return {"object": {}, "array": [], "string": ""}.get(kind)
    if kind == "object" and isinstance(value, dict):
        fields, others = schema.get("properties", {}), schema.get("additionalProperties", {})
        present = {name: field for name, field in value.items() if field is not None or others is False}
        return {name: as_read(field, fields.get(name, others or {}), document) for name, field in present.items()}
    if kind == "array" and isinstance(value, list):
        return [as_read(item, schema["items"], document) for item in value]
    if kind == "boolean" and type(value) is int:
        return value == 1
    if "pattern" in schema and type(value) is int:
        return str(value)
    if kind == "array" and isinstance(value, str) and schema["items"].get("maximum") == 255:
        return list(base64.b64decode(value))
    if schema.get("format") == "byte" and isinstance(value, list):
        return base64.b64encode(bytes(value)).decode()
    return value


def may_accept(case, response):
    """Returns whether the server intends to accept this request, although it does not match its schema."""
    # This route reports an invalid item in the result for that item.
    if case.path == "/channel/messagesyncbatch" and any("error" in item for item in response.json()["items"]):
        return True
    document = case.operation.schema.raw_schema
    operation = document["paths"][case.path][case.method.lower()]
    # Every query parameter is a string, and an invalid number is read as 0.
    query = dict(parse_qsl(urlsplit(response.request.url).query))
    if any(p["in"] == "query" and p["required"] and p["name"] not in query for p in operation.get("parameters", [])):
        return False
    if "requestBody" not in operation:
        return True
    if not response.request.body:
        return not operation["requestBody"]["required"]
    schema = operation["requestBody"]["content"]["application/json"]["schema"]
    # Formats are not validated, because the unsigned fields accept values above the range of `int64`.
    validator = jsonschema_rs.Draft202012Validator({**schema, "components": document["components"]})
    return validator.is_valid(as_read(json.loads(response.request.body), schema, document))


def leaves(value):
    """Returns all values in `value` that are not objects or arrays."""
    children = list(value.values()) if isinstance(value, dict) else value
    return [leaf for child in children for leaf in leaves(child)] if isinstance(children, list) else [value]


def may_reject(case, message):
    """Returns whether the server intends to reject this request, although it matches its schema."""
    values = leaves([case.body, dict(case.query or {})])
    # Like upstream, the server does not read `1.0` as an integer, and reads whitespace as a missing string.
    if re.search("must be an? (non-negative )?integer", message) and any(isinstance(value, float) for value in values):
        return True
    if message.endswith(" is required") and any(isinstance(value, str) and value.isspace() for value in values):
        return True
    return any(re.search(pattern, message) for pattern in SEMANTIC_ERRORS)


@schemathesis.hook
def filter_failure(context, failure, case, response):
    """Returns `False` if the failure is an intended difference."""
    if isinstance(failure, AcceptedNegativeData):
        return not may_accept(case, response)
    if isinstance(failure, RejectedPositiveData):
        return not (response.status_code == 400 and may_reject(case, response.json()["msg"]))
    return True
