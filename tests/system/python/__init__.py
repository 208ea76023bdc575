"""The Python client, and its wheel.

Needs: nothing else.
"""
