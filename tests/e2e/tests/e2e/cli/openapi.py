"""Compares a node's responses with its own description of its API, and lists the described
operations that were never used.
"""

import json
import re

TYPES = {
    "object": dict,
    "array": list,
    "string": str,
    "integer": int,
    "number": float,
    "boolean": bool,
    "null": type(None),
}


class Description:
    def __init__(self, document):
        self.document = document
        self.operations = {
            (method, path): operation
            for path, item in document["paths"].items()
            for method, operation in item.items()
            if method != "parameters"
        }
        # The operations that have not responded successfully yet.
        self.silent = set(self.operations)

    def resolve(self, part):
        """Returns the part itself, or the part that it refers to."""
        while "$ref" in part:
            found = self.document
            for name in part["$ref"].removeprefix("#/").split("/"):
                found = found[name]
            part = found
        return part

    def check(self, method, path, status, content_type, body):
        """Ends the program if the description does not allow this response."""
        path = path.partition("?")[0]
        fits = [
            key
            for key in self.operations
            if key[0] == method.lower() and re.fullmatch(re.sub("{.+?}", "[^/]+", key[1]), path)
        ]
        if not fits:
            assert status >= 400 or not path.startswith("/v1/"), f"{method} {path} is not described"
            return
        responses = self.operations[fits[0]]["responses"]
        response = responses.get(str(status)) or (responses["default"] if status >= 400 else None)
        assert response, f"{method} {path}: status {status} is not described"
        content = self.resolve(response).get("content")
        wrong = (
            self.wrong(content[content_type]["schema"], body)
            if content
            else body and "a body that is not described"
        )
        assert not wrong, f"{method} {path}: {wrong} in {json.dumps(body)}"
        if status < 400:
            self.silent.discard(fits[0])

    def wrong(self, schema, value, at="the response"):
        """Returns how a value violates a schema; None if it is valid. Supports only the parts of
        JSON Schema that the description uses.
        """
        if schema is True:
            return None
        schema = self.resolve(schema)
        if "type" in schema:
            types = schema["type"] if isinstance(schema["type"], list) else [schema["type"]]
            if type(value) not in [TYPES[name] for name in types] and not (
                type(value) is int and "number" in types
            ):
                return f"{at} is no {types}"
        if "enum" in schema and value not in schema["enum"]:
            return f"{at} is not one of its values"
        assert "const" not in schema, (
            "clients that are generated for C# do not compile with a constant boolean"
        )
        assert "oneOf" not in schema, (
            "clients that are generated for Java and Go cannot read a `oneOf` whose forms are alike"
        )
        if "anyOf" in schema:
            found = [self.wrong(one, value, at) for one in schema["anyOf"]]
            if None not in found:
                return f"{at} fits none of its forms: {found}"
        if isinstance(value, int) and not schema.get("minimum", value) <= value <= schema.get(
            "maximum", value
        ):
            return f"{at} is out of bounds"
        if (
            isinstance(value, str)
            and "pattern" in schema
            and not re.search(schema["pattern"], value)
        ):
            return f"{at} does not match {schema['pattern']}"
        if isinstance(value, list) and "items" in schema:
            return next(
                filter(
                    None,
                    (
                        self.wrong(schema["items"], item, f"{at}[{n}]")
                        for n, item in enumerate(value)
                    ),
                ),
                None,
            )
        if isinstance(value, dict):
            missing = set(schema.get("required", [])) - value.keys()
            if missing:
                return f"{at} lacks {missing}"
            for name, member in value.items():
                inner = schema.get("properties", {}).get(
                    name, schema.get("additionalProperties", {})
                )
                wrong = (
                    f"{at} has `{name}`"
                    if inner is False
                    else self.wrong(inner, member, f"{at}.{name}")
                )
                if wrong:
                    return wrong
        return None

    def parameters(self):
        """Yields each operation with the names of its query parameters."""
        for (method, path), operation in self.operations.items():
            found = [self.resolve(parameter) for parameter in operation.get("parameters", [])]
            names = {parameter["name"] for parameter in found if parameter["in"] == "query"}
            yield method.upper(), re.sub("{.+?}", "x", path), names
