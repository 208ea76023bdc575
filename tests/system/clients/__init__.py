"""The OpenAPI document from outside: generated clients for Go, Java, Python and TypeScript, its patterns, and Schemathesis.

Schemathesis sends SLOTKEEPER_API_EXAMPLES (10) requests to each safe route, from SLOTKEEPER_FIRST_SEED (1).

Needs: Go, a JDK, Maven, Node.js, user namespaces.
"""
