"""Single sign-on with a real Keycloak, and with stand-ins for other providers.

Needs: root, a JDK, Maven.
"""
