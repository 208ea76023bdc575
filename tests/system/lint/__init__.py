"""The linters of all Python, of the Java and JavaScript, and of the workflows.

Needs: a JDK, Maven, Go, Node.js, micromamba.
"""
