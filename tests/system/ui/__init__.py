"""The dashboard in headless Chromium. The tests `real_flink` download Flink.

Needs: Chromium, or root to install it; a JDK.
"""
