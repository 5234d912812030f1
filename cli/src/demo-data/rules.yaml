# The rules of `skein demo`. The server reads this file again when it changes.
groups:
  - name: shop
    interval: 10s
    rules:
      - alert: RequestsFail
        expr: '{ status = error } | count_over_time() by (resource.service.name) > 5'
        # The shop's spans end at the first start of the demo. A real rule would look at 5m.
        window: 1d
        labels: { severity: page }
        annotations:
          summary: '{{ $value }} requests have failed in {{ $labels.resource_service_name }}'
