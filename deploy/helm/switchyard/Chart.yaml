apiVersion: v2
name: switchyard
description: A cluster of routers for XMPP components (XEP-0114)
type: application
version: 0.1.0
appVersion: 0.1.0
