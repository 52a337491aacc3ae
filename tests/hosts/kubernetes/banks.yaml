# Runs tests/deployment/banks.py, and then prints both ledgers. bank-a uses the nodes' Service, and bank-b the gateways'.
apiVersion: v1
kind: ConfigMap
metadata: {name: clients}
data:
  bank_a.py: |
    from tallymq import Tally, Tls

    tally = Tally("tally://tallymq.mq.svc:7070", tls=Tls("/app/ca.pem"), service="bank-a", database="sqlite:///a.db")
  bank_b.py: |
    from tallymq import Tally, Tls

    tally = Tally(
        "tally://tallymq-gateway.mq.svc:7070", tls=Tls("/app/ca.pem"), service="bank-b", database="sqlite:///b.db"
    )
  main.py: |
    import json
    import sqlite3

    import banks

    # More would saturate the guest.
    banks.PAUSE_S = 1
    banks.main()
    query = "SELECT account, number FROM ledger ORDER BY account, rowid"
    print("ledgers", json.dumps([sqlite3.connect(name).execute(query).fetchall() for name in ("a.db", "b.db")]))
---
apiVersion: v1
kind: Pod
metadata: {name: banks}
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  containers:
    - name: banks
      image: IMAGE
      command: [python3, /app/main.py]
      env: [{name: TALLYMQ_CREDENTIAL_FILE, value: /app/credential}]
      volumeMounts: [{name: app, mountPath: /app}]
  volumes:
    - name: app
      projected:
        sources:
          - configMap: {name: banks}
          - configMap: {name: clients}
          - secret: {name: banks}
          - secret: {name: tallymq-tls, items: [{key: ca.pem, path: ca.pem}]}
